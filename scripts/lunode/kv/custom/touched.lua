-- Finds the keys that a handler changes, for kv.path.changes. They follow from its calls, which every member repeats,
-- and not from its declaration: a handler can derive keys, and need not write those that it declares.
--
-- A call can raise after it has written, and the handler can catch that. So a call is judged when the next one begins.
local collections = require "lunode.util.collections"
local command = require "lunode.kv.command"
local entries = require "lunode.kv.entry"
local getkeys = require "lunode.kv.getkeys"
local keys = require "lunode.kv.keys"

local M = {}

-- Stand-ins for the methods of ctx.db.
local NAMED_KEYS = entries.new("named keys", { effect = "write", keys = { 1, -1, 1 } })
local ALL_KEYS = entries.new("all keys", { effect = "write" })
local BY_KEY = collections.set_of { "add", "delete", "delete_row", "make_way", "set", "set_expiry" }
local BY_ROW = collections.set_of { "move", "put", "remove" }
local OPENS_TO_WRITE = collections.set_of { "create", "make", "open", "replace" }
local CHANGES_OPENED = collections.set_of { "changed", "delete", "delete_range", "put" }

---@class lunode.kv.touched
---@field [integer] any[]  the arguments of changes:touch for each call that has written
---@field private db lunode.kv.db
---@field private last any[]|false|nil  the same for the latest call, if that can write
---@field private changes integer  db.changes before that call
---@field private before integer  db.changes before the handler
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.touched" }

---@param db lunode.kv.db
---@param before integer  db.changes before the handler
---@return lunode.kv.touched
function M.new(db, before)
  return setmetatable({ db = db, last = false, changes = 0, before = before }, metatable)
end

---Ends the previous call, and begins one of a command if that is given.
---@param entry lunode.kv.entry?
---@param args string[]?
function methods:command(entry, args)
  local db = self.db
  if self.last and db.changed and db.changes > self.changes then -- `changes` also counts some attempts
    self[#self + 1] = self.last
  end
  self.last, self.changes = entry and entry.write and { db.number, entry, args }, db.changes
end

---As `command`, for a recorded method. Its arguments are unchecked scalars.
---@param opened lunode.kv.collection[]?  see kv.custom.collections
---@param name string
---@param first any
---@param ... any
function methods:method(opened, name, first, ...)
  local second, third = ...
  if name == "call" then
    self:command(command.entry_for(first, { ... }, command.find_logged), { ... })
  elseif BY_KEY[name] then
    self:command(NAMED_KEYS, { tostring(first) })
  elseif BY_ROW[name] then
    self:command(NAMED_KEYS, { keys.key(tostring(first)), name == "move" and keys.key(tostring(third)) or nil })
  elseif name == "collections" and OPENS_TO_WRITE[first] then
    self:command(NAMED_KEYS, { tostring(second) })
  elseif name == "collections" and CHANGES_OPENED[first] then
    self:command(NAMED_KEYS, { assert(opened)[second].key })
  else
    self:command(name == "flush" and ALL_KEYS or nil, {})
  end
end

---Reports the keys of a handler that has succeeded.
---@param node lunode.kv.node
---@param in_script boolean  the script reports them at its end, unless it is undone
---@param entry lunode.kv.entry|false|nil  on a standalone node, which also keeps writes that bypass the recording. If
---  there were only such writes, its declared keys stand for them
---@param args string[]
function methods:report(node, in_script, entry, args)
  self:command()
  if entry and not self[1] and self.db.changed and self.db.changes > self.before and entry.touches ~= "nothing" then
    local written = entry.touches == "keys" and getkeys.written(entry, args)
    local kind = written and NAMED_KEYS or ALL_KEYS
    self[1] = { self.db.number, kind, written or {} }
  end
  for _, call in ipairs(self) do
    if in_script then
      node.changes:defer(table.unpack(call))
    else
      node.changes:touch(table.unpack(call))
    end
  end
end

return M
