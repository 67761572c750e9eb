-- rows(), in `lunode attach` and at the prompt of a simulation. The kind of node decodes them.

local inspect = require "lunode.repl.inspect"
local listing = require "lunode.repl.listing"
local secrets = require "lunode.repl.secrets"

local M = {}

local MAX_ROWS = 10000
local CELL = { bytes = 60, size = 200, width = math.huge }

---Returns false if it takes no more rows.
---@alias lunode.repl.add_row fun(key: string, value: any, shard_key: string?): boolean

---What the prompts have of a kind of node. A member's metatable has the name of this module in `__prompt`.
---@class lunode.repl.kind
---@field views fun(member: table): table<string, any>  the prompt's names that only look
---@field calls? fun(member: table): table<string, function|table>  those that wait: functions, or objects with methods
---@field stores? fun(member: table): (lunode.node.store|lunode.store_handle)[]  if their rows need no decoding
---@field each_row? fun(member: table, prefix: string, add: lunode.repl.add_row)  otherwise
---@field is_unordered? boolean  `each_row` is not in the order of the keys
---@field writing? fun(member: table): table?, number?, number?  in a handler that writes: the member as if its writes
---  so far were committed; and in a cluster, the lowest and the highest index that their log entry can have

local function each_stored(stores, prefix, add)
  for _, store in ipairs(stores) do
    local is_open, scan = pcall(store.scan, store, prefix)
    for key, value in is_open and scan or next, {} do
      if key:sub(1, #prefix) ~= prefix or not add(key, value) then
        break
      end
    end
  end
end

local function cell(value, name)
  return (inspect.inspect(secrets.masked(value, name), CELL))
end

local function as_listing(rows)
  if rows[1] and rows[1].shard_key then
    return listing.table(rows, { "SHARD KEY", "KEY", "VALUE" }, function(row)
      return { cell(row.shard_key), cell(row.key), cell(row.value, row.key) }
    end)
  end
  listing.table(rows, { "KEY", "VALUE" }, function(row)
    return { cell(row.key), cell(row.value, row.key) }
  end)
  listing.key_by(rows, "key")
end

---@param kind lunode.repl.kind
---@param member table
---@param prefix? string
---@return { key: string, value: any, shard_key: string? }[]
function M.list(kind, member, prefix)
  if prefix ~= nil and type(prefix) ~= "string" then
    error("rows: the prefix must be a string", 0)
  end
  prefix = prefix or ""
  local rows, is_cut = {}, false
  local function add(key, value, shard_key)
    is_cut = #rows == MAX_ROWS
    if not is_cut then
      rows[#rows + 1] = { key = key, value = value, shard_key = shard_key }
    end
    return not is_cut
  end
  if kind.each_row then
    kind.each_row(member, prefix, add)
  elseif kind.stores then
    each_stored(kind.stores(member), prefix, add)
  end
  if kind.is_unordered then
    table.sort(rows, function(a, b) return a.key < b.key end)
  end
  as_listing(rows)
  if is_cut then
    listing.cut(rows, ("the store has more rows than these %d; choose a prefix"):format(MAX_ROWS), true)
  end
  return rows
end

return M
