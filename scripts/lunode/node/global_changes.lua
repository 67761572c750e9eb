-- What one version of a script has changed in the globals and the libraries of the process while it loaded. All
-- versions share those, so the changes of code that is only checked, or is refused, must be undone.
--
-- The changes are found by comparing copies of the tables that `_G` leads to. Upvalues are not compared.

-- luacheck: read globals _G debug.getmetatable debug.setmetatable package.loaded
local M = {}

local MAX_ENTRIES, MAX_TOTAL = 10000, 200000 -- of one table and of all; anything larger is data, and not code
local METATABLE = {} -- the key under which a copy has the metatable

---@class lunode.node.global_change
---@field target table
---@field key any
---@field old any
---@field new any

---@class lunode.node.table_copy
---@field target table
---@field keys any[]
---@field values table

---@class lunode.node.global_watch
---@field copies lunode.node.table_copy[]
---@field keeps_additions boolean?

---@class lunode.node.global_changes
---@field package list lunode.node.global_change[]
---@field is_undone boolean
---@field package is_kept boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.global_changes" }

local watch ---@type lunode.node.global_watch?

---@return lunode.node.global_changes
function M.new()
  return setmetatable({ list = {}, is_undone = false, is_kept = false }, metatable)
end

local function get(target, key)
  if key == METATABLE then
    return debug.getmetatable(target)
  end
  return rawget(target, key)
end

local function replace(change, from, to)
  if not rawequal(get(change.target, change.key), from) then -- other code has assigned to it since
    return
  elseif change.key == METATABLE then
    debug.setmetatable(change.target, to)
  else
    rawset(change.target, change.key, to)
  end
end

-- Returns nil for a table that is too large.
---@return lunode.node.table_copy?
local function copy_of(target)
  local keys, values = { METATABLE }, { [METATABLE] = debug.getmetatable(target) }
  for key, value in next, target do -- the order does not show
    keys[#keys + 1], values[key] = key, value
    if #keys > MAX_ENTRIES then
      return nil
    end
  end
  return { target = target, keys = keys, values = values }
end

-- The objects and the modules of lunode change as a script uses them, and that must not be undone.
local function is_lunode_object(value)
  local name = rawget(debug.getmetatable(value) or {}, "__name")
  return type(name) == "string" and name:find "^lunode" ~= nil
end

local function process_tables()
  local tables = { [package] = true }
  for name, module in next, package.loaded do -- into a set
    if type(name) == "string" and name:find "^lunode%f[.%z]" then
      tables[module] = true
    end
  end
  return tables
end

-- Breadth first, and only whole levels, so that the result does not depend on the order of `next`.
local function copy_reachable(is_seen)
  local copies, level, total = {}, { _G, debug.getmetatable "" }, 0
  is_seen[_G] = true
  while level[1] do
    local found, deeper = {}, {}
    for _, target in ipairs(level) do
      local copy = copy_of(target)
      found[#found + 1], total = copy, total + (copy and #copy.keys or 0)
      if total > MAX_TOTAL then
        return copies
      end
    end
    for _, copy in ipairs(found) do
      copies[#copies + 1] = copy
      for _, key in ipairs(copy.keys) do
        local value = copy.values[key]
        if type(value) == "table" and not (is_seen[value] or is_lunode_object(value)) then
          is_seen[value], deeper[#deeper + 1] = true, value
        end
      end
    end
    level = deeper
  end
  return copies
end

local function note_differences(self, copy, keeps_additions)
  local target = copy.target
  local function note(key)
    local old, new = copy.values[key], get(target, key)
    local is_nan = old ~= old and new ~= new
    if not (rawequal(old, new) or is_nan or old == nil and keeps_additions) then
      self.list[#self.list + 1] = { target = target, key = key, old = old, new = new }
    end
  end
  for _, key in ipairs(copy.keys) do
    note(key)
  end
  for key in next, target do -- the changes are independent of each other
    if copy.values[key] == nil then
      note(key)
    end
  end
end

---Adds the changes that are made until the result is closed. REQUIRES: no other code runs meanwhile.
---@param data table?  that keeps its changes, even if a global leads to it
---@return table
function methods:watch(data)
  local ignored, outer = process_tables(), watch
  ignored[data or package] = true
  local own = { copies = copy_reachable(ignored) }
  watch = own
  return setmetatable({}, { __close = function()
    watch = outer
    for _, copy in ipairs(own.copies) do
      note_differences(self, copy, own.keeps_additions)
    end
  end })
end

---The code that is being watched has got a module that belongs to the process, and may add to it.
---@param module any
function M.watch_module(module)
  if watch and type(module) == "table" and module ~= package then
    watch.copies[#watch.copies + 1] = copy_of(module)
  end
end

---The process is about to load a module. That runs only once, so the globals that it defines have to stay.
function M.keep_additions()
  if watch then
    watch.keeps_additions = true
  end
end

function methods:undo()
  if self.is_undone or self.is_kept then
    return
  end
  for i = #self.list, 1, -1 do
    replace(self.list[i], self.list[i].new, self.list[i].old)
  end
  self.is_undone = true
end

function methods:redo()
  for _, change in ipairs(self.is_undone and self.list or {}) do
    change.old = get(change.target, change.key)
    replace(change, change.old, change.new)
  end
  self.is_undone = false
end

---The code takes over: its changes take effect, and cannot be undone any more.
---@param replaced lunode.node.global_changes?  of the code that ran. They stay, and are made again if it returns
function methods:keep(replaced)
  self:redo()
  self.is_kept = true
  for _, change in ipairs(self.list) do
    change.old = nil -- it would keep all earlier versions in memory
  end
  if replaced then
    replaced.is_undone, replaced.is_kept = true, false
  end
end

return M
