-- Blocking pops whose keys are in several slots, on a node with --cross-slot. The client waits on this node, and each
-- pop is the same command with one key, inside a transaction so that it does not block in that key's group.
--
--   pop     the first key, which also checks the arguments
--   look    probe all keys (wakeups.lua). If a later key has elements, probe again up to that one, so that an element
--           that was pushed earlier to a key before it goes first
--   pop     the first key with elements; if another client was faster, look again
--   sleep   until one of the keys changes. Clients are woken one at a time, in the order of their arrival
local blocking = require "lunode.kv.path.blocking"
local errands = require "lunode.kv.groups.errands"
local getkeys = require "lunode.kv.getkeys"
local keys = require "lunode.kv.keys"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"
local wakeups = require "lunode.kv.groups.wakeups"
local wire = require "lunode.kv.groups.wire"

local M = {}

---The commands, and the type of their keys.
M.TYPES = {
  blpop = keys.LIST, brpop = keys.LIST, blmpop = keys.LIST, bzpopmin = keys.ZSET, bzpopmax = keys.ZSET,
  bzmpop = keys.ZSET,
}

local POLL = 1 -- seconds between two looks without a notification
local MINUS, STAR = ("-*"):byte(1, 2)
local FOUND, WRONG_TYPE = resp.encode(wakeups.FOUND), resp.encode(wakeups.WRONG_TYPE)

---@class lunode.kv.pop
---@field call lunode.kv.group_call
---@field keys string[]
---@field before string[]  the arguments in front of the keys, for a single key
---@field after string[]
---@field waiter lunode.kv.blocking_waiter
---@field reply fun(bytes: string)
---@field state "popping"|"looking"|"sleeping"|"done"
---@field has_slept boolean
---@field is_woken boolean  a key has changed since it began to look
---@field is_due boolean  its timeout has passed
---@field timer lunode.timer?

---@class lunode.kv.pops
---@field private router lunode.kv.shard_router
---@field private queues table<string, lunode.kv.pop[]>  by key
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

local function finish(self, pop, bytes)
  assert(pop.state ~= "done", "a pop ends twice")
  pop.state = "done"
  if pop.timer then
    pop.timer:close()
  end
  pop.reply(bytes or resp.encode(resp.null_array, pop.call.protocol))
  for _, key in ipairs(pop.keys) do
    local rest = {}
    for _, other in ipairs(self.queues[key] or {}) do
      rest[#rest + 1] = other ~= pop and other or nil
    end
    self.queues[key] = rest[1] and rest or nil
  end
  for _, key in ipairs(pop.keys) do -- it may have used up a notification, or left elements
    self:wake(key)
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

local look

local function take(self, pop, key)
  local protocol = pop.call.protocol
  pop.state = "popping"
  run(self, blocking.join({ pop.call.entry.log_name }, pop.before, { key }, pop.after), protocol, function(bytes)
    if bytes == resp.encode(resp.null_array, protocol) then
      return look(self, pop)
    elseif is_gone(pop) and bytes:byte() == STAR then
      put_back(self, pop, bytes)
    end
    finish(self, pop, bytes)
  end)
end

local function conclude(self, pop, replies, confirms)
  for i, bytes in ipairs(replies) do
    if bytes:byte() == MINUS and not pop.has_slept then -- a client that waits already outlasts a failover
      return finish(self, pop, wire.explain(bytes))
    elseif bytes == FOUND or bytes == WRONG_TYPE and not pop.has_slept then -- as in Redis, only at first an error
      if i == 1 or i == confirms then
        return take(self, pop, pop.keys[i])
      end
      return look(self, pop, i)
    end
  end
  if pop.is_due or is_gone(pop) then
    finish(self, pop)
  elseif confirms or pop.is_woken then
    look(self, pop)
  else
    pop.state, pop.has_slept = "sleeping", true
  end
end

-- Probes all keys, or those up to the one that is to be confirmed.
function look(self, pop, confirms)
  local address, replies, left = self.router.groups:own_address(), {}, confirms or #pop.keys
  if is_gone(pop) or not address then
    return finish(self, pop)
  end
  pop.state, pop.is_woken = "looking", false
  for i = 1, left do
    errands.send(self.router, nil, "probe", { pop.keys[i], tostring(M.TYPES[pop.call.entry.name]), address },
      function(bytes)
        replies[i], left = bytes, left - 1
        if left == 0 and pop.state ~= "done" then
          conclude(self, pop, is_gone(pop) and {} or replies, confirms)
        end
      end)
  end
end

-- For lists and for sorted sets, the client that has waited longest for a key.
local function heads_of(self, key)
  local heads, has_head = {}, {}
  for _, pop in ipairs(self.queues[key] or {}) do
    local wanted = M.TYPES[pop.call.entry.name]
    if not has_head[wanted] then
      heads[#heads + 1], has_head[wanted] = pop, true
    end
  end
  return heads
end

---A key may have elements: the clients that have waited longest look.
---@param key string
function methods:wake(key)
  for _, pop in ipairs(heads_of(self, key)) do
    if pop.state == "sleeping" then
      look(self, pop)
    else
      pop.is_woken = true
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
    call = call, keys = table.move(args, found[1].at, found[#found].at, 1, {}), reply = reply,
    before = is_counted and { args[1], "1" } or {}, after = table.move(args, found[#found].at + 1, #args, 1, {}),
    waiter = call.session.blocked, state = "popping", has_slept = false, is_woken = false, is_due = false,
  }
  pop.waiter.call = call
  self.router:finish(call, "") -- the reply comes later, as for any client that blocks
  for _, key in ipairs(pop.keys) do
    self.queues[key] = self.queues[key] or {}
    table.insert(self.queues[key], pop)
  end
  pop.timer = timeout > 0 and loop.timer(timeout / 1000, function()
    pop.is_due = true
    if pop.has_slept and pop.state ~= "popping" then -- however short the timeout is, it looks at all keys once
      finish(self, pop)
    end
  end) or nil
  take(self, pop, pop.keys[1])
end

---To be called several times in an election timeout.
function methods:tick()
  if loop.now() < self.poll_at then
    return
  end
  self.poll_at = loop.now() + POLL
  for _, key in ipairs(sorted.keys(self.queues)) do
    local heads = heads_of(self, key)
    for _, pop in ipairs(self.queues[key] or {}) do
      if pop.state == "sleeping" and (pop == heads[1] or pop == heads[2] or is_gone(pop)) then
        look(self, pop)
      end
    end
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
