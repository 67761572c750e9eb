-- Reads of several groups without locks or log entries. One group, the pivot, is read between two visits to the others:
--
--   read    all groups but the pivot, at once → their replies and versions (versions.lua)
--   read    the pivot                         → its replies
--   check   the others, at once               → are their slots unchanged and unlocked?
--
-- If they are, all replies are those of the moment at which the pivot was read. The pivot may change at any time, so a
-- group that has caused a conflict is the pivot of the next attempt.
--
-- While a group has not answered, further steps for it are collected until the next event loop iteration, and share one
-- command. On a busy node, that pays for much of the second visit.
local across = require "lunode.kv.groups.across"
local errands = require "lunode.kv.groups.errands"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local resp = require "lunode.resp"

local M = {}

local MINUS, STAR = ("-*"):byte(1, 2)
local OK = resp.encode(resp.OK)
local MAX_STEPS = 100 -- of one command
local READ_OTHERS, READ_PIVOT, CHECK_OTHERS = 1, 2, 3

---@class lunode.kv.cross_reads
---@field private router lunode.kv.shard_router
---@field private outboxes table<integer, table<string, table>>  by protocol and group: steps that are not sent yet
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.cross_reads" }

---@param router lunode.kv.shard_router
---@return lunode.kv.cross_reads
function M.new(router)
  return setmetatable({ router = router, outboxes = { [2] = {}, [3] = {} } }, metatable)
end

local post, take_reply

local function flush(self, outbox)
  local steps = outbox.steps
  if not steps[1] or self.router.closed then
    return
  end
  outbox.steps, outbox.in_flight = {}, outbox.in_flight + 1
  local list = {}
  for i, step in ipairs(steps) do
    list[i] = step.sent
  end
  errands.read(self.router, outbox.group, "read_parts", { msgpack.encode(list) }, function(bytes)
    local replies = bytes:byte() == STAR and across.elements(bytes)
    for i, step in ipairs(steps) do
      if replies and not replies[i] then
        post(self, step)
      else
        take_reply(self, step, replies and replies[i] or bytes)
      end
    end
    outbox.in_flight = outbox.in_flight - 1
  end, outbox.protocol)
end

function post(self, step)
  local protocol, group = step.read.protocol, step.group
  local outbox = self.outboxes[protocol][group] or { protocol = protocol, group = group, steps = {}, in_flight = 0 }
  self.outboxes[protocol][group], outbox.steps[#outbox.steps + 1] = outbox, step
  if outbox.in_flight == 0 or #outbox.steps >= MAX_STEPS then
    flush(self, outbox)
  elseif #outbox.steps == 1 then
    loop.defer(function()
      flush(self, outbox)
    end)
  end
end

local function next_round(self, read)
  if read.failure or read.round == CHECK_OTHERS then
    return read.on_done(not read.failure and read.replies or nil, read.failure, read.culprit)
  end
  local round, pivot = read.round + 1, read.pivot
  read.round, read.left = round, round == READ_PIVOT and 1 or #read.steps - 1
  if read.left == 0 then
    return next_round(self, read)
  end
  for i, step in ipairs(read.steps) do
    if (i == pivot) == (round == READ_PIVOT) then
      post(self, step)
    end
  end
end

function take_reply(self, step, bytes)
  local read = step.read
  if bytes:byte() == STAR then
    local version, at = bytes:match "^%*2\r\n:(%d+)\r\n()"
    step.sent[2], read.replies[step.index] = math.tointeger(version), bytes:sub(at)
  elseif bytes ~= OK and (not read.failure or bytes:byte() == MINUS) then -- an error counts more than a conflict
    read.failure, read.culprit = bytes, step.group
  end
  read.left = read.left - 1
  if read.left == 0 then
    next_round(self, read)
  end
end

---Makes one attempt.
---@param plan lunode.kv.transaction_plan  of commands that only read
---@param pivot string?  the preferred group
---@param protocol 2|3
---@param on_done fun(replies: string[]?, failure: string?, group: string?)  the replies of the parts; or the reply
---  that has ended the attempt, and its group
function methods:attempt(plan, pivot, protocol, on_done)
  local read = {
    steps = {}, pivot = 1, protocol = protocol, on_done = on_done, replies = {}, round = READ_OTHERS - 1, left = 0,
    failure = nil, culprit = nil,
  }
  for i, part in ipairs(plan.parts) do
    read.steps[i] = { read = read, index = i, group = part.name, sent = { table.concat(part.slots), part.words } }
    if part.name == pivot or not pivot and part.name ~= self.router.groups.name then -- a local visit costs less
      read.pivot = i
    end
  end
  next_round(self, read)
end

return M
