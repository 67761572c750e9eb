-- Reads that wait for a read index (Ongaro's dissertation, 6.4). They are numbered in the order of arrival, and all
-- that have arrived share one request. Runs none of them: its owner takes them out.

local loop = require "lunode.loop"

local M = {}

---@class lunode.node.reads
---@field arrived integer  the number of the last read
---@field private on_answer fun(upto: integer, err: lunode.rpc.error?)
---@field private items table<integer, table>  by number
---@field private next integer  the number of the first read that waits
---@field private asked integer  a request covers the reads up to this one
---@field private in_flight integer  requests
---@field private timeout number
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.reads" }

---@param timeout number  seconds for which a read waits for a leader
---@param on_answer fun(upto: integer, err: lunode.rpc.error?)  without an error, the reads up to that number may run;
---  with one, the owner refuses them
---@return lunode.node.reads
function M.new(timeout, on_answer)
  return setmetatable({
    on_answer = on_answer, items = {}, arrived = 0, next = 1, asked = 0, in_flight = 0, timeout = timeout,
  }, metatable)
end

---@param item table  gets the field `expires`
function methods:add(item)
  self.arrived = self.arrived + 1
  self.items[self.arrived], item.expires = item, loop.now() + self.timeout
end

---@return table? item  the one that arrived last, while it waits
function methods:last()
  return self.items[self.arrived]
end

---@return integer
function methods:count()
  return self.arrived - self.next + 1
end

---Whether any read up to a number waits.
---@param upto integer
---@return boolean
function methods:has(upto)
  return self.next <= upto
end

---Removes the reads up to a number, and calls `fn(a, item, b)` for each, until that returns true.
---@param upto integer
---@param fn fun(a: any, item: table, b: any): boolean?
---@param a any
---@param b any
function methods:drain(upto, fn, a, b)
  while self.next <= upto do
    local item = self.items[self.next]
    self.items[self.next], self.next = nil, self.next + 1
    if fn(a, item, b) == true then
      return
    end
  end
end

---Drains the reads that have waited for too long. The driver sets no deadline for a sound member that is catching up.
---@param now number
---@param ... any  as for `drain`
function methods:expire(now, ...)
  while self.next <= self.arrived and self.items[self.next].expires <= now do
    self:drain(self.next, ...)
  end
end

---The reads that still wait need a new read index.
function methods:rewind()
  self.asked = math.min(self.asked, self.next - 1)
end

---Requests a read index for the reads that no request covers.
---@param driver lunode.raft.driver
function methods:ask(driver)
  if self.asked >= self.arrived or self.next > self.arrived then
    return
  elseif self.in_flight > 0 and driver:is_leader() then
    return -- a leader confirms one round at a time, so asking now would only cost more
  end
  local upto = self.arrived
  self.asked, self.in_flight = upto, self.in_flight + 1
  driver:read_index(function(_, err)
    self.in_flight = self.in_flight - 1
    self.on_answer(upto, err)
  end, self.timeout)
end

return M
