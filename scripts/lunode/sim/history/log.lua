-- Checks a Kafka-style log: send(message) → offset, poll(offset) → a list of { offset, message }, commit(offset) and
-- committed → offset. Offsets may be sparse, and a poll may be stale or short, but it must not skip a message.

local anomaly = require "lunode.sim.history.anomaly"
local collections = require "lunode.util.collections"
local sorted = require "lunode.sorted"
local values = require "lunode.sim.history.values"

local M = {}

local function is_offset(value)
  return math.type(value) == "integer" and value >= 0
end

---Returns the entries that a successful send or poll has shown, or nil if its result is malformed.
---@param op table
---@return { [1]: integer, [2]: any }[]?
function M.entries_of(op)
  local entries = op.name == "send" and { { op.result, op.args[1] } } or op.result
  for _, entry in ipairs(values.is_list(entries) and entries or { false }) do
    if type(entry) ~= "table" or not is_offset(entry[1]) or entry[2] == nil then
      return nil
    end
  end
  return entries
end

-- Fills `at` with the message at each offset, and the operation that has shown it first.
local function check_entries(sends, polls, at)
  local senders, offset_of = {}, {}
  for _, send in ipairs(sends) do
    senders[send.args[1]] = send
  end
  for _, op in ipairs(table.move(polls, 1, #polls, #sends + 1, { table.unpack(sends) })) do
    local entries = op.status ~= "ok" and {} or M.entries_of(op)
    if not entries then
      return anomaly.new("malformed result", "send must return an offset, which is an integer from 0, and poll a list "
        .. "of { offset, message }", { op })
    end
    for _, entry in ipairs(entries) do
      local offset, message = entry[1], entry[2]
      local known, other = at[offset] or { op = op, message = message }, offset_of[message] or offset
      local found = anomaly.of_origin(op, senders[message], message)
      if found then
        return found
      elseif known.message ~= message then
        return anomaly.new("offset conflict", "Both %s and %s have the offset %s", { op, known.op }, message,
          known.message, offset)
      elseif other ~= offset then
        return anomaly.new("duplicate", "The message %s has the offsets %s and %s",
          { op, at[other].op ~= op and at[other].op or nil }, message, other, offset)
      end
      at[offset], offset_of[message] = known, offset
    end
  end
end

local function check_order(sends, polls, at)
  for _, send in ipairs(sends) do
    for _, earlier in ipairs(send.status == "ok" and sends or {}) do
      if earlier.status == "ok" and earlier.ret < send.call and earlier.result > send.result then
        return anomaly.new("reordered send", "%s was sent after %s was acknowledged, but has a lower offset",
          { send, earlier }, send.args[1], earlier.args[1])
      end
    end
  end
  local offsets = sorted.keys(at)
  for _, poll in ipairs(polls) do
    local least = poll.args[1]
    for _, entry in ipairs(poll.status == "ok" and poll.result or {}) do
      local due = offsets[collections.lower_bound(offsets, least)]
      if entry[1] < least then
        return anomaly.new("reordered poll", "The poll returned %s at the offset %s, where it had to be at least %s",
          { poll }, entry[2], entry[1], least)
      elseif entry[1] > due then
        return anomaly.new("skipped message", "The poll skipped %s at the offset %s",
          { poll, at[due].op ~= poll and at[due].op or nil }, at[due].message, due)
      end
      least = entry[1] + 1
    end
  end
end

-- The last position among the events at which an operation may have taken effect.
local function end_of(op)
  if op.status == "ok" then
    return op.ret
  end
  return op.status == "failed" and 0 or math.huge
end

-- Of the commits that have the offset which a read has returned, the one that may have been last.
local function commit_of(read, commits)
  local best
  for _, commit in ipairs(commits) do
    if commit.args[1] == read.result and commit.call < read.ret and not (best and end_of(best) > end_of(commit)) then
      best = commit
    end
  end
  return best
end

---@param ops table[]
---@return lunode.sim.history.anomaly?
function M.find(ops)
  local sends, polls, commits = anomaly.by_key(ops, "send"), anomaly.by_key(ops, "poll"), anomaly.by_key(ops, "commit")
  local is_checked = {}
  for _, op in ipairs(ops) do
    local key, at = op.key, {}
    local found
    if not is_checked[key] then
      found = check_entries(sends(key), polls(key), at) or check_order(sends(key), polls(key), at)
    end
    if not found and op.name == "committed" and op.result ~= nil then
      found = anomaly.of_origin(op, commit_of(op, commits(key)), op.result)
    end
    if found then
      return found
    end
    is_checked[key] = true
  end
end

---@param ops table[]
---@param keys lunode.sim.history.view[][]  each view has a `committed`, and the polls from 0 to the end
---@return lunode.sim.history.anomaly?
function M.converge(ops, keys)
  local sends, commits = anomaly.by_key(ops, "send"), anomaly.by_key(ops, "commit")
  for _, views in ipairs(keys) do
    for _, view in ipairs(views) do
      local read, last = view[1], view[#view]
      local source = commit_of(read, commits(read.key))
      for _, send in ipairs(sends(read.key)) do -- no poll has skipped, so only the end can be missing
        if send.status == "ok" and send.ret < read.call and send.result >= last.args[1] then
          return anomaly.new("lost write", "%s was acknowledged at the offset %s, but a final poll lacks it",
            { last, send }, send.args[1], send.result)
        end
      end
      for _, commit in ipairs(commits(read.key)) do -- the highest commit may win, or the last one
        if commit.status == "ok" and (not source or end_of(source) < commit.call and read.result < commit.args[1]) then
          return anomaly.new("lost commit", "The offset %s was committed, but the final one is %s", { read, commit },
            commit.args[1], read.result)
        end
      end
    end
  end
end

---@return fun(read: table, write: table): boolean
function M.lacks()
  return function(poll, send) -- the last poll of a view begins at the end of the log
    return is_offset(send.result) and poll.args[1] <= send.result
  end
end

return M
