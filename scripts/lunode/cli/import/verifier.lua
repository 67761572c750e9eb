-- Compares the keys of a dump with those of the node: types, values, expiry times, and function libraries. Writes
-- nothing. Large values are read in chunks.

local id_text = require("lunode.stream").text
local escapes = require "lunode.util.escapes"
local targets = require "lunode.cli.import.target"

local M = {}

local CHUNK_ITEMS, CHUNK_BYTES = 500, 1 << 20
local STRING_CHUNK = 8 << 20 -- bytes
local MAX_EXAMPLES = 20
local CLOCK_ERROR = 1000 -- milliseconds by which the node's clock may be ahead of our estimate

---@class lunode.import.verifier
---@field keys integer         how many keys the source has
---@field differences integer  how many keys and libraries differ
---@field examples string[]    descriptions of the first differences
---@field private target lunode.import.target
---@field private has_followed boolean
---@field private seen table<integer, table<string, boolean>>  the source's keys, by database
---@field private libraries table<string, boolean>  the first lines of the source's libraries, which have their names
local methods = {}
local metatable = { __index = methods, __name = "lunode.import.verifier" }

---Queues a read. `expected` is the reply, or a function that tells whether a reply is right.
---@alias lunode.import.expect fun(what: string, command: lunode.redis.command, expected: any)

---Whether a reply has the expected value, or the expected elements and fields.
---@param reply any
---@param expected any
---@return boolean
local function matches(reply, expected)
  if type(expected) == "function" then
    return expected(reply)
  elseif type(expected) ~= "table" or type(reply) ~= "table" then
    return reply == expected
  end
  for name, value in pairs(expected) do
    if not matches(reply[name], value) then
      return false
    end
  end
  return #reply == #expected
end

---Calls `fn` with ranges of a list that are small enough for one command.
---@param list any[]  strings, or lists of strings
---@param step integer  elements that stay together
---@param fn fun(first: integer, last: integer)
local function each_chunk(list, step, fn)
  local first, bytes = 1, 0
  for i, item in ipairs(list) do
    bytes = bytes + (type(item) == "number" and 8 or #(type(item) == "table" and table.concat(item) or item))
    if i == #list or i % step == 0 and (i - first + 1 >= CHUNK_ITEMS or bytes >= CHUNK_BYTES) then
      fn(first, i)
      first, bytes = i + 1, 0
    end
  end
end

---@type table<string, fun(expect: lunode.import.expect, key: string, value: lunode.redis.value, is_exact: boolean)>
local TYPES = {}

function TYPES.string(expect, key, value)
  local text = assert(value.text)
  expect("length", { "STRLEN", key }, #text)
  local function range(first, last)
    expect("value", { "GETRANGE", key, first - 1, last - 1 }, text:sub(first, last))
  end
  local start = 1
  if text:find "^HYLL" then -- bytes 9 to 16 of a HyperLogLog cache its count, which a read may update
    range(1, 8)
    start = 17
  end
  for first = start, #text, STRING_CHUNK do
    range(first, first + STRING_CHUNK - 1)
  end
end

function TYPES.list(expect, key, value)
  local items = assert(value.items)
  expect("length", { "LLEN", key }, #items)
  each_chunk(items, 1, function(first, last)
    expect("value", { "LRANGE", key, first - 1, last - 1 }, table.move(items, first, last, 1, {}))
  end)
end

-- For each unordered type: the command for its size, the command that looks up members, the number of items for each
-- member, and the reply that a member's last item stands for.
for name, rule in pairs {
  set = { "SCARD", "SMISMEMBER", 1, function() return 1 end },
  zset = { "ZCARD", "ZMSCORE", 2, tonumber },
} do
  local size, lookup, step, reply_for = rule[1], rule[2], rule[3], rule[4]
  TYPES[name] = function(expect, key, value)
    local items = assert(value.items)
    expect("size", { size, key }, #items // step)
    each_chunk(items, step, function(first, last)
      local command, expected = { lookup, key }, {}
      for i = first, last, step do
        command[#command + 1], expected[#expected + 1] = items[i], reply_for(items[i + step - 1])
      end
      expect("value", command, expected)
    end)
  end
end

---Compares a hash, with the expiry times of its fields. A field may be missing if its time has come.
---@param expect lunode.import.expect
---@param key string
---@param value lunode.redis.value
---@param is_due fun(time: integer?): boolean
local function expect_hash(expect, key, value, is_due)
  local items, times = assert(value.items), value.expiries or {}
  expect("size", { "HLEN", key }, function(size)
    local lasting = #items // 2
    for _, time in pairs(times) do
      lasting = lasting - (is_due(time) and 1 or 0)
    end
    return size >= lasting and size <= #items // 2
  end)
  each_chunk(items, 2, function(first, last)
    local fields, values, expiries = {}, {}, {}
    for i = first, last, 2 do
      local time = times[items[i]]
      fields[#fields + 1] = items[i]
      values[#fields] = function(reply)
        return reply == items[i + 1] or type(reply) ~= "string" and is_due(time)
      end
      expiries[#fields] = function(reply)
        return reply == (time or -1) or reply == -2 and is_due(time)
      end
    end
    expect("value", { "HMGET", key, table.unpack(fields) }, values)
    expect("field expiry times", { "HPEXPIRETIME", key, "FIELDS", #fields, table.unpack(fields) }, expiries)
  end)
end

---Returns when a key is gone: at its own expiry time, or when its last field has expired.
---@param expiry integer?
---@param value lunode.redis.value
---@return integer?
local function end_of(expiry, value)
  local items, times, latest = value.items, value.expiries, 0
  if not (items and times) then
    return expiry
  end
  for i = 1, #items, 2 do
    if not times[items[i]] then
      return expiry
    end
    latest = math.max(latest, times[items[i]])
  end
  return math.min(latest, expiry or latest)
end

-- Redis does not replicate delivery counts and idle consumers exactly, so they are compared only with a file.
---@param expect lunode.import.expect
---@param key string
---@param group table
---@param is_exact boolean
---@return table fields  those that XINFO GROUPS must show for the group
local function expect_group(expect, key, group, is_exact)
  local total = 0
  for _, consumer in ipairs(group.consumers) do
    local pending = consumer.pending
    total = total + #pending
    for first = 1, #pending, CHUNK_ITEMS do
      local expected = {}
      for i = first, math.min(#pending, first + CHUNK_ITEMS - 1) do
        expected[#expected + 1] = function(reply)
          return type(reply) == "table" and reply[1] == id_text(pending[i].id)
            and (not is_exact or reply[4] == pending[i].count)
        end
      end
      expect("pending entries",
        { "XPENDING", key, group.name, id_text(pending[first].id), "+", #expected, consumer.name }, expected)
    end
  end
  return { name = group.name, pending = total, ["last-delivered-id"] = id_text(group.last),
    consumers = is_exact and #group.consumers or nil }
end

function TYPES.stream(expect, key, value, is_exact)
  local entries, groups = assert(value.entries), {}
  expect("stream state", { "XINFO", "STREAM", key },
    { length = #entries, ["last-generated-id"] = id_text(assert(value.last)), ["entries-added"] = value.added })
  each_chunk(entries, 1, function(first, last)
    local expected = {}
    for i = first, last do
      expected[#expected + 1] = { id_text(entries[i].id), table.move(entries[i], 1, #entries[i], 1, {}) }
    end
    expect("value", { "XRANGE", key, id_text(entries[first].id), id_text(entries[last].id) }, expected)
  end)
  for _, group in ipairs(value.groups) do
    groups[group.name] = expect_group(expect, key, group, is_exact)
  end
  expect("consumer groups", { "XINFO", "GROUPS", key }, function(reply)
    for _, group in ipairs(reply) do
      if not matches(group, groups[group.name]) then
        return false
      end
    end
    return #reply == #value.groups
  end)
end

---@private
---@param description string
function methods:report(description)
  self.differences = self.differences + 1
  if #self.examples < MAX_EXAMPLES then
    self.examples[#self.examples + 1] = description
  end
end

---@param database integer
---@param key string
---@return string
local function describe(database, key)
  return ("key %s in database %d"):format(escapes.quote(key:sub(1, 100), escapes.hex), database)
end

---Compares a key of the source. The result is counted when the target is flushed.
---@param database integer
---@param key string
---@param expiry integer?
---@param value lunode.redis.value
function methods:key(database, key, expiry, value)
  local target, differs = self.target, false
  self.seen[database] = self.seen[database] or {}
  self.seen[database][key], self.keys = true, self.keys + 1
  if value.type == "unsupported" then
    return self:report(("%s has the unsupported type %s"):format(describe(database, key), value.text))
  end
  local gone_at = end_of(expiry, value)
  local function is_due(time)
    return time ~= nil and time <= target:now() + CLOCK_ERROR
  end
  local function expect(what, command, expected)
    target:add(database, command, function(reply)
      local err = targets.error_of(reply)
      if differs or not err and matches(reply, expected) then
        return
      end
      differs = true
      local is_missing = reply == "none" and what == "type"
      local is_wrong_expiry = what == "expiry time" and reply ~= -2
      if is_wrong_expiry or not is_due(gone_at) then
        self:report(("%s %s"):format(describe(database, key), is_missing and "is missing on the node"
          or err and "cannot be read: " .. err or "differs in its " .. what))
      end
    end)
    target:throttle()
  end
  expect("type", { "TYPE", key }, value.type)
  expect("expiry time", { "PEXPIRETIME", key }, expiry or -1)
  if value.type == "hash" then
    return expect_hash(expect, key, value, is_due)
  end
  TYPES[value.type](expect, key, value, not self.has_followed)
  if value.deleted and not self.has_followed then
    expect("last deleted id", { "XINFO", "STREAM", key }, { ["max-deleted-entry-id"] = id_text(value.deleted) })
  end
end

---Compares a function library of the source.
---@param code string
function methods:library(code)
  self.libraries[code:match "[^\n]*"] = true
  self.target:add(0, { "FUNCTION", "LIST", "WITHCODE" }, function(reply)
    for _, library in ipairs(reply) do
      if library.library_code == code then
        return
      end
    end
    self:report(("the function library %q is missing or differs"):format(code:match "[^\n]*"))
  end)
end

---Counts the function libraries that only the node has. Call it after all libraries of the source were compared.
function methods:find_extra_libraries()
  for _, library in ipairs(self.target:call("FUNCTION", "LIST", "WITHCODE")) do
    local first_line = library.library_code:match "[^\n]*"
    if not self.libraries[first_line] then
      self:report(("the function library %q is only on the node"):format(first_line))
    end
  end
end

---Counts the keys that only the node has. Call it after all keys of the source were compared.
function methods:find_extra_keys()
  local target = self.target
  target:flush()
  for _, database in ipairs(target:databases()) do
    local seen, cursor = self.seen[database] or {}, "0"
    repeat
      target:add(database, { "SCAN", cursor, "COUNT", 1000 }, function(reply)
        if targets.error_of(reply) then
          error("the node refuses SCAN: " .. reply.err, 0)
        end
        cursor = reply[1]
        for _, key in ipairs(reply[2]) do
          if not seen[key] then
            seen[key] = true -- SCAN may return a key twice
            self:report(describe(database, key) .. " is only on the node")
          end
        end
      end)
      target:flush()
    until cursor == "0"
  end
end

---@param target lunode.import.target
---@param has_followed boolean  the node was copied from a running server, some of whose trimming becomes XDEL
---@return lunode.import.verifier
function M.new(target, has_followed)
  return setmetatable({
    target = target, has_followed = has_followed, seen = {}, libraries = {}, keys = 0, differences = 0, examples = {},
  }, metatable)
end

return M
