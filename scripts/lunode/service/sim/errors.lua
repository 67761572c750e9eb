-- Makes a Lua error in a scheduled call, an effect or `serve` fail a simulated run, as one in an operation does.
-- Production only logs them, because it retries the work or keeps it as failed.

local errors = require "lunode.sim.lua.errors"

local M = {}

-- Effects and `serve` do I/O and may raise its failures, so only the errors of Lua itself count there.
local function reporting(node, what, fn)
  local function report(err)
    if errors.is_mistake(err) then
      node:fail(("%s failed: %s"):format(what, err) .. node.env.debug.traceback("", 2))
    end
    return err
  end
  return function(...)
    local results = table.pack(node.env.xpcall(fn, report, ...))
    if not results[1] then
      error(results[2], 0)
    end
    return table.unpack(results, 2, results.n)
  end
end

---@param node lunode.sim.node
---@param member lunode.service.member  that has just started on it
function M.watch(node, member)
  local wrapped = setmetatable({}, { __mode = "k" }) -- a replaced version must be collected
  local function wrap_before(object, method)
    local original = object[method]
    object[method] = function(...)
      local definition = member.machine.code and member.machine.code.definition
      if definition and not wrapped[definition] then
        local effects = {}
        for name, fn in pairs(definition.effects) do
          effects[name] = reporting(node, "the effect " .. name, fn)
        end
        wrapped[definition], definition.effects = true, effects
        definition.serve = definition.serve and reporting(node, "serve", definition.serve)
      end
      return original(...)
    end
  end
  wrap_before(member.scheduler.attempts, "start")
  wrap_before(member.serving, "look")

  local execute = member.writer.execute
  function member.writer.execute(writer, handler, args, key, is_quiet, ...)
    for _, operation in pairs(is_quiet and member:definition().deferrable or {}) do
      is_quiet = is_quiet and operation ~= handler
    end
    return execute(writer, handler, args, key, is_quiet, ...)
  end
end

return M
