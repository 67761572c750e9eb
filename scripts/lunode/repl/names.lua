-- Makes a name that nothing defines an error at the prompt, where nil would look like an answer.

local M = {}

local MAX_INPUTS = 200 -- that are searched for an assignment
local MAX_SEARCHED = 64 << 10 -- bytes of one

---@class lunode.repl.names
---@field private inputs string[]  the latest last
---@field private defined table<any, true>  names that may be nil
---@field private expired table<string, true>  locals that ended with their input before anything used them
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.names" }

---@return lunode.repl.names
function M.new()
  return setmetatable({ inputs = {}, defined = { _ = true }, expired = {} }, metatable)
end

---@param source string  a chunk name
---@return boolean
function M.is_typed(source)
  return source == "=prompt" or source == "=expression" or source == "=condition"
end

---@param name any
---@param hint? string
function M.refuse(name, hint)
  local level = 2
  while debug.getinfo(level, "l") and not M.is_typed(debug.getinfo(level, "S").source) do
    level = level + 1
  end
  error(("variable '%s' is not defined%s"):format(tostring(name), hint and "; " .. hint or ""), level)
end

---@param code string  an input that is about to run
---@param is_file? boolean
function methods:add(code, is_file)
  for name in (is_file and code or ""):gmatch "[%a_][%w_]*" do
    self.defined[name], self.expired[name] = true, nil
  end
  local declared, rest = code:match "^%s*local%s+([%w_,%s]+)(.*)"
  for name in (not is_file and declared or ""):gsub("^function%s", ""):gmatch "[%w_]+" do
    self.expired[name] = not rest:find("%f[%w_.]" .. name .. "%f[^%w_]") or nil
  end
  table.insert(self.inputs, #code <= MAX_SEARCHED and code or "")
  if #self.inputs > MAX_INPUTS then
    table.remove(self.inputs, 1)
  end
end

-- An assignment defines a global, as in `n = n or 0`. The compiler finds it, because it refuses one to a constant.
local function is_assigned(inputs, name)
  for _, code in ipairs(inputs) do
    local _, err = load(code:find(name, 1, true) and ("local %s <const> = nil; %s"):format(name, code) or "")
    if err and err:find(("const variable '%s'"):format(name), 1, true) then
      return true
    end
  end
  return false
end

---Whether code has a global of its own under the name of one of the prompt's functions.
---@param code string
---@param name string
---@return boolean
function M.is_own(code, name)
  if not code:find(name, 1, true) or not is_assigned({ code }, name) then
    return false
  end
  local word = "%f[%w_]" .. name
  return code:find(word .. "%s+or%f[^%w_]") ~= nil or not code:find(word .. "%s*[(\"']")
end

---Returns the value of a name that the user has typed, or raises.
---@param name any
---@param value any
---@param is_defined? boolean  although the value is nil
---@param hint? string  for the error
---@return any value
function methods:check(name, value, is_defined, hint)
  if self.expired[name] and _G[name] == nil then -- the script's variable must not take its place
    error(("'%s' was a local of an earlier input; assign it without `local`, or read the script's as vars().%s")
      :format(name, name), 0)
  elseif value == nil and not is_defined and not self.defined[name] then
    self.defined[name] = is_assigned(self.inputs, tostring(name)) or M.refuse(name, hint)
  end
  return value
end

return M
