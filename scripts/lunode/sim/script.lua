-- lunode.script in the simulator, where commands get strings: the real store takes views, too.
local script = require "lunode.script"

local M = setmetatable({}, { __index = script })

local methods = {}
local metatable = { __index = methods, __name = "lunode.script_state" }

for _, name in ipairs { "load", "unload", "spend", "calls", "memory", "close", "go_on" } do
  methods[name] = function(self, ...)
    return self.state[name](self.state, ...)
  end
end

function methods:run(words, id, name, first, keys, protocol, seed, steps, _, call, _, slice)
  return self.state:run(words, id, name, first, keys, protocol, seed, steps, false, call, false, slice)
end

---@param options lunode.script_options
---@return lunode.script_state
function M.new(options)
  return setmetatable({ state = script.new(options) }, metatable)
end

return M
