-- Blocking pops whose keys are in several slots. The client waits on this node, and each
-- pop is the same command with one key, inside a transaction so that it does not block in that key's group.
--
--   look    probe the keys about which the node knows nothing (wakeups.lua). If a key has elements, probe all keys
--           before it, so that an element that was pushed to one of those earlier goes first
--   pop     the first key with elements; if another client was faster, look again
--   sleep   until one of the keys changes. Clients are woken one at a time, in the order of their arrival
--
-- The clients of a key share what the node knows about it, so a client that joins sleeping ones sends nothing.
local blocking = require "lunode.kv.path.blocking"
local collections = require "lunode.util.collections"
local errands = require "lunode.kv.groups.errands"
local getkeys = require "lunode.kv.getkeys"
local keys = require "lunode.kv.keys"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"
local wakeups = require "lunode.kv.groups.wakeups"

local M = {}

---The commands, and the type of their keys.
M.TYPES = {
  blpop = keys.LIST, brpop = keys.LIST, blmpop = keys.LIST, bzpopmin = keys.ZSET, bzpopmax = keys.ZSET,
  bzmpop = keys.ZSET,
}

local POLL = 1 -- seconds between two looks without a notification
local MINUS, STAR = ("-*"):byte(1, 2)
local FOUND, MISSING = resp.encode(wakeups.FOUND), resp.encode(0)

---The clients that wait for a key as one type, oldest first.
---@class lunode.kv.pop_queue
---@field [integer] lunode.kv.pop
---@field name string  the type and the key
---@field key string
---@field state "unknown"|"found"|"empty"|"unusable"  "empty": its group will report a change; "unusable": it has
---  another type, its probe has failed, or a pop is in flight, so only a new client probes it
---@field version integer  counts the events that make the replies to earlier probes obsolete

---@class lunode.kv.pop
---@field call lunode.kv.group_call
---@field queues lunode.kv.pop_queue[]  of its keys
---@field address string?  of this node, for notifications; nil: the node is ending
---@field before string[]  the arguments in front of the keys, for a single key
---@field after string[]
---@field waiter lunode.kv.blocking_waiter
---@field reply fun(bytes: string)
---@field state "popping"|"looking"|"sleeping"|"done"
---@field has_slept boolean
---@field has_probed_all boolean
---@field is_due boolean  its timeout has passed
---@field timer lunode.timer?

---@class lunode.kv.pops
---@field private router lunode.kv.shard_router
---@field private queues table<string, lunode.kv.pop_queue>  by name
---@field private poll_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.pops" }

---@param router lunode.kv.shard_router
---@return lunode.kv.pops
function M.new(router)
  return setmetatable({ router = router, queues = {}, poll_at = 0 }, metatable)
end

-- The client has disconnected, or CLIENT UNBLOCK has answered it.
local function is_gone(pop)
  return pop.call.session.blocked ~= pop.waiter
end

local look

-- If a key may have elements, the client that has waited longest for it looks, unless that one is awake already.
local function wake_first(self, queue)
  for _, pop in ipairs((queue.state == "unknown" or queue.state == "found") and queue or {}) do
    if pop.state ~= "popping" and pop.state ~= "done" then
      return pop.state == "sleeping" and look(self, pop, {})
    end
  end
end

local function set_state(queue, state)
  queue.state, queue.version = state, queue.version + 1
end

local function finish(self, pop, bytes)
  assert(pop.state ~= "done", "a pop ends twice")
  pop.state = "done"
  if pop.timer then
    pop.timer:close()
  end
  pop.reply(bytes or resp.encode(resp.null_array, pop.call.protocol))
  for _, queue in ipairs(pop.queues) do
    table.remove(queue, collections.index_of(queue, pop))
    self.queues[queue.name] = queue[1] and queue or nil
  end
  for _, queue in ipairs(pop.queues) do
    wake_first(self, queue)
  end
end

-- Runs a command in the group of its key. `fn` gets its reply, or the error that kept it from running.
local function run(self, words, protocol, fn)
  errands.send(self.router, nil, "exec", blocking.join({ tostring(#words) }, words), function(bytes)
    fn(bytes:byte() == STAR and bytes:sub(#"*1\r\n" + 1) or bytes)
  end, protocol)
end

-- The command that undoes a pop.
local function undoing(pop, reply)
  local name, key = pop.call.entry.name, reply[1]
  if M.TYPES[name] == keys.LIST then
    local at_left = name == "blpop" or name == "blmpop" and pop.after[1]:upper() == "LEFT"
    local words, elements = { at_left and "lpush" or "rpush", key }, name == "blmpop" and reply[2] or { reply[2] }
    for i = #elements, 1, -1 do
      words[#words + 1] = elements[i]
    end
    return words
  end
  local words = { "zadd", key, "NX" }
  for _, pair in ipairs(name == "bzmpop" and reply[2] or { { reply[2], reply[3] } }) do
    words[#words + 1], words[#words + 2] = type(pair[2]) == "number" and ("%.17g"):format(pair[2]) or pair[2], pair[1]
  end
  return words
end

local function put_back(self, pop, bytes)
  run(self, undoing(pop, resp.decode(bytes)), 2, function(reply)
    if reply:byte() == MINUS then
      logger.warn("groups: an element popped for a disconnected client may be lost: %s", reply:sub(2, -3))
    end
  end)
end

local function take(self, pop, queue)
  local protocol = pop.call.protocol
  pop.state = "popping"
  set_state(queue, "unusable")
  run(self, blocking.join({ pop.call.entry.log_name }, pop.before, { queue.key }, pop.after), protocol, function(bytes)
    if queue.state == "unusable" then
      set_state(queue, "unknown")
    end
    if bytes == resp.encode(resp.null_array, protocol) or pop.has_slept and bytes:find "^%-WRONGTYPE" then
      return look(self, pop, {})
    end
    self.router.feeds:await_invalidations(pop.call, nil, function()
      if is_gone(pop) and bytes:byte() == STAR then
        put_back(self, pop, bytes)
      end
      finish(self, pop, bytes)
    end)
  end)
  for _, other in ipairs(pop.queues) do
    wake_first(self, other)
  end
end

local function probe(self, pop, replies, places)
  local left, wanted = #places, tostring(M.TYPES[pop.call.entry.name])
  for _, i in ipairs(places) do
    local queue = pop.queues[i]
    local version = queue.version
    errands.read(self.router, nil, "probe", { queue.key, wanted, pop.address }, function(bytes)
      replies[i], left = bytes, left - 1
      if queue.version == version then
        queue.state = bytes == FOUND and "found" or bytes == MISSING and "empty" or "unusable"
      end
      if left == 0 and pop.state ~= "done" then
        look(self, pop, replies)
      end
    end, 2)
  end
end

-- Takes the next step. `replies` has those of the probes since the client was woken, by the places of their keys.
function look(self, pop, replies)
  if is_gone(pop) or not pop.address then
    return finish(self, pop)
  end
  pop.state = "looking"
  local places, found, skipped = {}, nil, false
  for i, queue in ipairs(pop.queues) do
    -- As in Redis, a key of another type is an error only at first. A client that waits also outlasts a failover.
    local bytes = replies[i]
    if bytes == FOUND or queue.state == "found" or bytes and bytes ~= MISSING and not pop.has_slept then
      found = i
      break
    end
  end
  for i = 1, found and found - 1 or #pop.queues do
    local state = pop.queues[i].state
    if not found and state == "unknown"
      or not replies[i] and (found or pop.is_due or state == "unusable" and not pop.has_slept) then
      places[#places + 1] = i
    end
    skipped = skipped or not replies[i]
  end
  if places[1] then
    probe(self, pop, replies, places)
  elseif found and not pop.has_slept and (replies[found] or ""):byte() == MINUS then
    finish(self, pop, replies[found])
  elseif found then
    take(self, pop, pop.queues[found])
  elseif pop.is_due then
    finish(self, pop)
  else
    pop.state, pop.has_slept, pop.has_probed_all = "sleeping", true, pop.has_probed_all or not skipped
  end
end

---A key has changed, and may have elements.
---@param key string
function methods:wake(key)
  for _, wanted in ipairs { keys.LIST, keys.ZSET } do
    local queue = self.queues[wanted .. " " .. key]
    if queue then
      set_state(queue, "found")
      wake_first(self, queue)
    end
  end
end

---REQUIRES: nothing else of its session is in flight.
---@param call lunode.kv.group_call
function methods:begin(call)
  local args, is_counted = call.args, call.entry.options.numkeys ~= nil
  local ok, timeout = pcall(blocking.timeout, args[is_counted and 1 or #args])
  if not ok or call.session.closed then
    return self.router:finish(call, ok and "" or resp.encode(timeout))
  end
  local found = assert(getkeys.find(call.entry, args))
  local _, reply = blocking.wait_for_end(call.session)
  ---@type lunode.kv.pop
  local pop = {
    call = call, queues = {}, reply = reply, address = self.router.groups:own_address(),
    before = is_counted and { args[1], "1" } or {}, after = table.move(args, found[#found].at + 1, #args, 1, {}),
    waiter = call.session.blocked, state = "popping", has_slept = false, has_probed_all = false, is_due = false,
  }
  pop.waiter.call = call
  self.router:finish(call, "") -- the reply comes later, as for any client that blocks
  for i, key in ipairs(found) do
    local name = M.TYPES[call.entry.name] .. " " .. args[key.at]
    local queue = self.queues[name] or { name = name, key = args[key.at], state = "unknown", version = 0 }
    self.queues[name], pop.queues[i], queue[#queue + 1] = queue, queue, pop
  end
  pop.timer = timeout > 0 and loop.timer(timeout / 1000, function()
    pop.is_due = true
    if pop.has_probed_all and pop.state ~= "popping" then
      finish(self, pop)
    elseif pop.state == "sleeping" then -- however short the timeout is, it probes all keys once
      look(self, pop, {})
    end
  end) or nil
  if is_counted then -- this checks its other arguments
    take(self, pop, pop.queues[1])
  else
    look(self, pop, {})
  end
end

---To be called several times in an election timeout.
function methods:tick()
  if loop.now() < self.poll_at then
    return
  end
  self.poll_at = loop.now() + POLL
  local queues = {}
  for i, name in ipairs(sorted.keys(self.queues)) do
    queues[i] = self.queues[name]
    set_state(queues[i], "unknown") -- a notification may be lost, and the groups' interests expire
  end
  for _, queue in ipairs(queues) do
    for _, pop in ipairs(table.move(queue, 1, #queue, 1, {})) do
      if pop.state == "sleeping" and is_gone(pop) then
        finish(self, pop)
      end
    end
    wake_first(self, queue)
  end
end

function methods:close()
  for _, queue in pairs(self.queues) do -- in any order
    for _, pop in ipairs(queue) do
      if pop.timer then
        pop.timer:close()
      end
    end
  end
end

return M
