-- The log of a service, for who keeps a copy of it (lunode.runtime.following), and how such a copy becomes a state
-- again.
--
-- An entry of the copy is what the member's was, without its term: `clock seed format` (raft.core.HEAD), then what
-- machine.lua has there. What was no command only marks a place, with a clock and a seed alone.

local core = require "lunode.raft.core"
local following = require "lunode.runtime.following"
local groups = require "lunode.service.sharding.groups"
local machines = require "lunode.service.state.machine"
local msgpack = require "lunode.msgpack"
local replica = require "lunode.replica"

local M = {}

local AT_ONCE = 4 << 20 -- bytes of the log that are read together
local COMMAND = core.HEAD:packsize() + 8 -- bytes before a command: its time is behind the head
local FIRST = 100 -- entries, of which one has to be a command

---A member's entry as a copy has it, and its time, given that of the entry before.
---@type fun(entry: table, time: integer): table, integer
function M.translate(entry, time)
  if entry.type == core.COMMAND then
    time = math.max(time, (string.unpack(">i8", entry.payload)))
    return { index = entry.index, type = replica.DATA, payload = entry.payload }, time
  end
  return { index = entry.index, type = replica.DATA, payload = string.pack(replica.HEAD, time, 0) }, time
end

---@param member lunode.service.member
---@return lunode.node.followed
function M.new(member)
  return following.source(member.runtime, M.translate)
end

---Whether an entry carries a service's code or writes.
---@param payload string
---@return boolean
function M.is_command(payload)
  local ok, what = pcall(msgpack.decode, payload, COMMAND + 1)
  return ok and type(what) == "table" and (what[1] == "code" or what[1] == "writes" or what[1] == "part")
end

---Whether a log is a service's from its beginning: its first command brings the code.
---@param log lunode.log_handle
---@return boolean
function M.begins(log)
  for _, payload in log:entries(log:first(), math.min(log:last(), log:first() + FIRST)) do
    if #payload > COMMAND then
      return M.is_command(payload)
    end
  end
  return false
end

---Runs what a copy's log has behind its rows, so that these have it.
---@param rows lunode.store_handle
---@param log lunode.log_handle
---@return boolean? ok
---@return string? err, lunode.code? code
function M.replay(rows, log)
  local machine = machines.new { is_copy = true, groups_of_copy = groups.of_copy }
  machine:attach(rows)
  while rows:applied() < log:last() do
    local entries, err, code = log:read(rows:applied() + 1, log:last(), AT_ONCE)
    if not entries then
      return nil, err, code
    end
    for _, entry in ipairs(entries) do
      if entry.term > 0 then
        return nil, "the directory contains a member's log as well as a backup; "
          .. "restore the backup into an empty directory", "EINVAL"
      elseif #entry.payload > core.HEAD:packsize() then
        local _, seed, _, at = string.unpack(core.HEAD, entry.payload)
        machine:apply { index = entry.index, seed = seed, bytes = entry.payload, at = at }
      end
    end
    local failures
    failures, err, code = rows:failures()
    if failures > 0 then
      return nil, err, code
    end
    rows:advance(entries[#entries].index)
    local ok
    ok, err, code = rows:commit()
    if not ok then
      return nil, err, code
    end
  end
  return true
end

return M
