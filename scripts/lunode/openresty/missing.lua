-- Stand-ins for the parts of OpenResty that lunode lacks. Libraries look these up while they load, even if they never
-- use them, so the error comes only at their use.

local own_files = require "lunode.util.own_files"

local M = {}

---@param name string
---@param remedy string
---@return function
local function raising(name, remedy)
  return function()
    error(("this code needs %s, which lunode does not have; %s"):format(name, remedy), 2)
  end
end

---@param prefix string
---@param remedy string
---@return table  whose every field is a function that raises
local function raising_functions(prefix, remedy)
  return setmetatable({}, { __index = function(_, name)
    return raising(("%s.%s"):format(prefix, name), remedy)
  end })
end

M.req = raising_functions("ngx.req", "use the request of lunode.http")

M.shared = setmetatable({}, {
  __index = raising("a dictionary of ngx.shared", "a node is one process, so use a Lua table"),
})

-- nginx's variables belong to its requests. One that is not set is nil there too.
M.var = setmetatable({}, { __newindex = raising("ngx.var", "use the request of lunode.http") })

local NEEDS_FFI = "it is a part of LuaJIT, so use a library in plain Lua, or one with a C module"

-- Whether the library has called `pcall(require, …)`, and so can do without the module.
---@return boolean
local function is_probe()
  local callee
  for level = 2, math.maxinteger do
    local frame = debug.getinfo(level, "Snf")
    if not frame or frame.what ~= "C" and not own_files.path(frame.source) then
      break
    end
    callee = frame
  end
  return callee.func == pcall or callee.func == xpcall or callee.name == "pcall" or callee.name == "xpcall"
end

---The loader of `ffi`. lua-resty-http requires that module, but calls it only for client certificates.
---@param forget fun()  removes the module from `package.loaded`, so that a later probe fails too
---@return table
function M.load_ffi(forget)
  if is_probe() then
    raising("ffi", NEEDS_FFI)()
  end
  return setmetatable({}, { __index = function(_, name)
    forget()
    if name == "C" then
      return raising_functions("ffi.C", NEEDS_FFI)
    end
    return raising("ffi." .. tostring(name), NEEDS_FFI)
  end })
end

return M
