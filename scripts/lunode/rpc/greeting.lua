-- What the two sides of a connection tell each other at first: that they are lunode, how long calls last, and how large
-- a message may be. What is larger would end the connection, and all calls on it; so what is not small waits until the
-- limit is known. Any answer will do, and none: then there is no limit to keep.

local calls = require "lunode.rpc.calls"
local loop = require "lunode.loop"

local M = {}

local MAX_VALUES = 1 << 20 -- in a message to a server

M.SMALL = 4096 -- bytes: no larger messages are sent at once
local SILENCE = 1 -- seconds, after which all are

-- In place of an error: the message has to wait.
M.TOO_EARLY = setmetatable({}, { __name = "too early" })

---What this side tells.
function M.about(self)
  return { lunode = 1, timeout = self.options.timeout, max_message = self.options.max_message }
end

---What the other side has told.
---@param self lunode.rpc.connection
---@param told any
function M.take(self, told)
  self.lunode = type(told) == "table" and told.lunode ~= nil
  local max = self.lunode and math.tointeger(told.max_message)
  self.max_sent = max and max > 0 and max or math.maxinteger
  self.max_values = self.lunode and not self.accepted and MAX_VALUES or math.maxinteger
  self.greeted:resolve()
end

local function end_waiting(self)
  if self.silence then
    self.silence:close()
    self.silence = false
  end
  if self.awaits_limit then
    self.awaits_limit = false
    self.on_limit()
  end
end

---Whether a message has to wait until the other side has told its limit, which is soon.
---@param self lunode.rpc.connection
---@param size integer  bytes
function M.is_too_early(self, size)
  if not self.awaits_limit or size <= M.SMALL then
    return false
  end
  self.silence = self.silence or loop.unowned_timer(SILENCE, function()
    end_waiting(self)
  end)
  return true
end

---Begins, on the side that has connected.
---@param self lunode.rpc.connection
---@param on_limit fun()  what was too early can be sent
function M.start(self, on_limit)
  if self.options.plain then
    self.lunode = false
    return self.greeted:resolve()
  end
  self.awaits_limit, self.on_limit = true, on_limit
  local call = calls.new("$/hello", { M.about(self) }, loop.clock() + self.options.timeout)
  call.callback = function(result)
    M.take(self, result)
    end_waiting(self)
  end
  self:submit(call)
end

---The connection is lost.
function M.stop(self)
  self.awaits_limit = false
  end_waiting(self)
end

return M
