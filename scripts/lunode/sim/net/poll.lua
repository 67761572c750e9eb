-- The epoll of a simulated process: reports a kernel object in every loop iteration while it is ready
-- (level-triggered). Such an object has a method `events() → readable, writable, trouble`.

local M = {}

local EPOLLIN, EPOLLOUT, EPOLLERR_HUP = 0x01, 0x04, 0x08 | 0x10

---Gives an object the fields of this module.
---@param object table
function M.init(object)
  object.loop = false -- of the process that watches it
  object.token = false -- identifies it to that loop
  object.want_in, object.want_out = false, false
  object.queued = false -- it is in the loop's list `ready`
end

---The object may have become ready.
---@param object table
local function notify(object)
  local loop = object.loop
  if loop and not object.queued then
    local readable, writable, trouble = object:events()
    if trouble or (readable and object.want_in) or (writable and object.want_out) then
      local count = loop.ready_count + 1
      loop.ready[count], loop.ready_count, object.queued = object, count, true
      loop:wake(loop.world.now)
    end
  end
end
M.notify = notify

---Trouble is reported whatever is wanted.
---@param object table
---@param loop lunode.sim.loop
---@param token integer
---@param want_in boolean
---@param want_out boolean
function M.watch(object, loop, token, want_in, want_out)
  object.loop, object.token, object.want_in, object.want_out = loop, token, want_in, want_out
  notify(object)
end

---@param object table
function M.unwatch(object)
  object.loop, object.want_in, object.want_out = false, false, false
end

---epoll_wait. `recheck` must follow before the loop sleeps.
---@param loop lunode.sim.loop
---@param max integer
---@param events integer[]  receives a token and its events for each object
---@return integer count
function M.wait(loop, max, events)
  local ready, reported, all, count = loop.ready, loop.reported, loop.ready_count, 0
  local taken = all < max and all or max
  for i = 1, taken do
    local object = ready[i]
    ready[i], object.queued = false, false
    if object.loop then
      local readable, writable, trouble = object:events()
      local mask = (readable and object.want_in and EPOLLIN or 0) | (writable and object.want_out and EPOLLOUT or 0)
        | (trouble and EPOLLERR_HUP or 0)
      if mask ~= 0 then
        count = count + 1
        reported[count], events[2 * count - 1], events[2 * count] = object, object.token, mask
      end
    end
  end
  if taken < all then
    table.move(ready, taken + 1, all, 1)
  end
  loop.ready_count = all - taken
  return count
end

---Queues the objects that were reported and are still ready.
---@param loop lunode.sim.loop
function M.recheck(loop)
  local reported = loop.reported
  for i = 1, #reported do
    notify(reported[i])
    reported[i] = nil
  end
end

return M
