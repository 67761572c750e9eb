-- What `lunode attach` and the simulator's prompt both have of a kv node: a lunode.repl.kind.

local databases = require "lunode.kv.data.databases"
local ids = require "lunode.kv.data.stream_id"
local keys = require "lunode.kv.keys"
local rdb_values = require "lunode.kv.data.rdb_values"
local resp = require "lunode.resp"

local M = {}

local WRITES = {
  begin = true, delete = true, expire_due = true, expire_row = true, finish = true, flush = true, put = true,
  remove = true, rollback = true, save_counts = true, set = true, advance = true, close = true, commit = true,
  delete_range = true, select = true, swap = true, within = true, mark_use = true,
}

-- An object of the node's with which one can look only: what writes has to go through the log.
local function readable(object, name)
  return setmetatable({}, {
    __name = name,
    __index = function(_, key)
      if WRITES[key] then
        return function()
          local text = '%s:%s would bypass the log; write with command("SET", "key", "value") instead'
          error(text:format(name, key), 0)
        end
      end
      local value = object[key]
      if type(value) ~= "function" then
        return value
      end
      return function(_, ...)
        return value(object, ...)
      end
    end,
    __newindex = function(_, key)
      error(("%s.%s cannot be set from the console"):format(name, tostring(key)), 2)
    end,
  })
end

---@param node lunode.kv.node
---@return table<string, any>
function M.views(node)
  return {
    node = node,
    db = readable(node.db, "db"),
    store = readable(node.db.store, "store"),
    kv = require "lunode.kv",
    sessions = function()
      return node:list_sessions()
    end,
  }
end

---@param node lunode.kv.node
---@return table<string, function>
function M.calls(node)
  return {
    command = function(...)
      return require("lunode.kv.path.call").call_as(node, false, ...)
    end,
  }
end

-- ---------------------------------------------------------------- rows

local function nothing() end

-- Takes the place of an RDB output, and builds the key's value in its field `value`.
local decoder = { expiring_hash = nothing, stream = nothing, stream_state = nothing, stream_group = nothing }
local decoder_metatable = { __index = decoder }

function decoder:string(text)
  self.value = text
end

function decoder:collection(type)
  self.type = type
end

function decoder:items(items)
  if self.type == "list" or self.type == "set" then
    table.move(items, 1, #items, #self.value + 1, self.value)
    return
  end
  for i = 1, #items, 2 do
    self.value[items[i]] = items[i + 1]
  end
end

function decoder:expiring_field(field, value)
  self.value[field] = value
end

function decoder:stream_node(rows)
  for i = 1, #rows, 2 do
    table.insert(self.value, { ids.text(rows[i]), (resp.decode(rows[i + 1])) })
  end
end

local function value_of(db, key)
  local _, stored = db:find(key)
  local output = setmetatable({ value = {} }, decoder_metatable)
  rdb_values.write(output, db, key, stored, 0)
  if output.type == "set" then
    table.sort(output.value)
  end
  return output.value
end

local function add_rows(db, prefix, add)
  -- The copy takes the statistics of these reads, and deletes no expired key.
  local reader = setmetatable({ writing = false, on_expired = nothing }, { __index = db })
  reader:walk(0, 0, function(row)
    local key = keys.key(row)
    return key:sub(1, #prefix) == prefix and not add(key, value_of(reader, key))
  end, { pattern = prefix:gsub("[%[%]*?\\]", "\\%0") .. "*", left = math.maxinteger })
end

---The keys of database 0.
---@param node lunode.kv.node
---@param prefix string
---@param add lunode.repl.add_row
function M.each_row(node, prefix, add)
  databases.within(node.db, 0, add_rows, node.db, prefix, add)
end

M.is_unordered = true

---A handler writes to the database itself, which undoes that afterwards.
---@param node lunode.kv.node
---@return lunode.kv.node? writer
---@return number? lowest, number? highest
function M.writing(node)
  local driver = node.runtime.driver
  local index = driver and driver.applied + 1
  return node.db.writing and node or nil, index, index
end

return M
