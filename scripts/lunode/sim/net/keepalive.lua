-- TCP keepalive: asks a peer that is silent for a sign of life, and gives it up where none comes. For
-- lunode.sim.net.socket, whose fields these are.

local transport = require "lunode.sim.net.transport"

local M = {}

local INTERVAL, COUNT = 75, 9 -- Linux's

local function probe(self)
  local settings, now = self.keepalive, self.world.now
  self.probe_timer = false
  if not settings or self.orphan then
    return
  end
  local silent = now - self.heard
  local wait = settings.interval
  if self.outstanding > 0 then -- retransmission looks after it
    wait = settings.idle
  elseif silent < settings.idle - 1e-9 and self.probes == 0 then
    wait = settings.idle - silent
  elseif transport.reaches_peer(self) and transport.is_answered(self) then
    if self.peer.dead then
      self:reset_by_peer()
      return
    end
    self.heard, self.probes, wait = now, 0, settings.idle
  elseif self.probes >= settings.count then
    self:fail "ETIMEDOUT"
    return
  else
    self.probes = self.probes + 1
  end
  self.probe_timer = self.world:at(now + wait, probe, self)
end

---A socket option. "keepalive" turns probing on or off, and "idle" must follow if it is on.
---@param self lunode.sim.socket
---@param name "keepalive"|"idle"|"interval"|"count"
---@param value integer
function M.set(self, name, value)
  if name == "keepalive" then
    self.keepalive, self.probes = value ~= 0 and { idle = 0, interval = INTERVAL, count = COUNT }, 0
  elseif self.keepalive then
    self.keepalive[name] = value
  end
  if name == "idle" and not (self.probe_timer or self.dead) then
    self.probe_timer = self.world:at(self.world.now + value, probe, self)
  end
end

---Cancels the next probe, whose event would otherwise keep an ended socket in memory.
---@param self lunode.sim.socket
function M.stop(self)
  if self.probe_timer then
    self.world:cancel(self.probe_timer)
    self.probe_timer = false
  end
end

return M
