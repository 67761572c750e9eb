-- A connection to a simulated key-value node that a test drives step by step, so that other events can happen between
-- two commands or between a command and its reply. Contains no specs.

local kv_kit = require "spec.kv.sim_kit"

local M = {}

local POLL = 0.01 -- seconds

local methods = {}
local metatable = { __index = methods, __name = "spec.kv.sim_session" }

---@param world lunode.sim.world
---@param place { host: string, port: integer, patience: number }
function M.open(world, place)
  local self = setmetatable({ world = world, commands = {}, sent = 0, replies = {} }, metatable)
  world:node("session" .. #world.nodes, function()
    local timer
    kv_kit.connect(function(send)
      timer = require("lunode.loop").timer(0, function()
        while self.sent < #self.commands do
          self.sent = self.sent + 1
          send(self.commands[self.sent], function(reply)
            table.insert(self.replies, reply)
          end)
        end
      end, POLL)
    end, function()
      if timer then
        timer:close()
      end
    end, place)
  end)
  return self
end

---Returns when the commands have been written, without waiting for their replies.
---@param ... string[]
function methods:send(...)
  table.move({ ... }, 1, select("#", ...), #self.commands + 1, self.commands)
  assert(self.world:run_until(function()
    return self.sent == #self.commands
  end, 5))
end

---Waits for the reply to the last command.
---@return any
function methods:reply()
  assert(self.world:run_until(function()
    return #self.replies == #self.commands
  end, 10))
  return self.replies[#self.replies]
end

---@param ... string[]
---@return any  the reply to the last command
function methods:call(...)
  self:send(...)
  return self:reply()
end

return M
