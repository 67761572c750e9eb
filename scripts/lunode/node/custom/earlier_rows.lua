-- A process starts with its newest release, and may then need an earlier one for the entries that it has not saved.
-- That one sees the rows of `self.store` as they were before the newer `start` has written them, and the writes of its
-- own `start` stay in memory. Nothing is undone, because the newer `start` may have had other effects too.

local collections = require "lunode.collections"
local msgpack = require "lunode.msgpack"
local ownership = require "lunode.node.code.ownership"
local sorted = require "lunode.sorted"

local M = {}

local NOTE = "earlier rows" -- {row: value or false}
local MAX_NOTE = 1 << 20 -- bytes

---@alias lunode.node.custom.row_view table<string, string|false>  false: the row does not exist

---@class lunode.node.custom.earlier_rows
---@field private member lunode.node.custom.member
---@field private set lunode.node.resources  of any version
---@field private before lunode.node.custom.row_view
---@field private views table<lunode.node.resources, lunode.node.custom.row_view>  of the earlier releases
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.earlier_rows" }

---@param member lunode.node.custom.member
---@param code lunode.node.custom.code  the first one, whose `start` has not run yet
---@return lunode.node.custom.earlier_rows
function M.new(member, code)
  local views = setmetatable({}, { __mode = "k" })
  return setmetatable({ member = member, set = code.resources, before = {}, views = views }, metatable)
end

---@param code lunode.node.custom.code  of an earlier release, whose `start` is about to run
function methods:show_to(code)
  self.views[code.resources] = next(self.before) and collections.merge({}, self.before)
end

---Whether the running code sees other rows than the store has.
---@return boolean
function methods:are_shown()
  return self.views[self.member.code.resources] ~= nil
end

---@param row string
---@return string|false|nil bytes  nil: the caller sees the stored row
function methods:get(row)
  local view = self.views[ownership.find(self.set)]
  return view and view[row]
end

---@param row string
---@param bytes string|false
---@return boolean is_taken  otherwise the write is for the store
function methods:write(row, bytes)
  local view, is_starting = self.views[ownership.find(self.set)], self.member.starting ~= nil
  if view and is_starting then
    view[row] = bytes
    return true
  elseif view then -- a client may rely on this write
    view[row], self.before[row] = nil, nil
  elseif is_starting and self.before[row] == nil then
    self.before[row] = self.member.storage.handle:get(row) or false
  end
  return false
end

---@param step fun(): string?, string?  a scan of the stored rows
---@param from string
---@param to string
---@param is_reverse boolean?
---@return fun(): string?, string?  the same as the caller sees it
function methods:scan(step, from, to, is_reverse)
  local view = self.views[ownership.find(self.set)]
  if not view then
    return step
  end
  local function precedes(one, other)
    return one ~= other and (one < other) == not is_reverse
  end
  local rows, position = sorted.keys(view, precedes), 1
  local stored, stored_bytes = step()
  return function()
    while stored or rows[position] do
      local row, bytes = rows[position], nil
      if row and not (stored and precedes(stored, row)) then
        position = position + 1
      else
        row = stored
      end
      if row == stored then
        bytes = stored_bytes
        stored, stored_bytes = step()
      end
      if view[row] ~= nil then
        bytes = view[row]
      end
      if bytes and from <= row and row < to then
        return row, bytes
      end
    end
  end
end

---Adds the rows of the previous process, and stores all for the next one.
---@param driver lunode.raft.driver
function methods:keep(driver)
  local note = driver:note(NOTE)
  collections.merge(self.before, note and msgpack.decode(note))
  local bytes = next(self.before) and msgpack.encode(self.before)
  if bytes and #bytes <= MAX_NOTE then
    driver:keep_note(NOTE, bytes)
    driver:sync_notes()
  end
end

---No earlier release will run any more.
---@param driver lunode.raft.driver
function methods:close(driver)
  self.member.storage.earlier = nil
  if driver:note(NOTE) then
    driver:keep_note(NOTE, false)
  end
end

return M
