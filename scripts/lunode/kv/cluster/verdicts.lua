-- What becomes of a script that lasts (kv.path.lasting), on the members of a cluster: the leader says so in the log,
-- behind the script, as soon as that has ended there or is to be killed. What comes first counts.
--
-- Nothing is applied while the script runs, so members look ahead for it. The entry has one command, which does nothing
-- when its turn comes: "\0script_end" "INDEX PLACE" verdict, of the script's entry and its place in that.
local batch = require "lunode.batch"
local log_commands = require "lunode.kv.log_commands"
local proposals = require "lunode.kv.cluster.proposals"

local TAG, TAG_BYTES = proposals.TAG, proposals.TAG_BYTES

local M = {}

log_commands.add("script_end", function() end, { variadic = true, touches = false })

---@class lunode.kv.verdict
---@field driver lunode.raft.driver
---@field id string         index and place
---@field looked integer    the last entry that was looked at
---@field given "ended"|"killed"|nil
---@field ended boolean     the script has, here
---@field to_kill boolean   somebody has asked for it here
---@field proposed integer  the term in which this member has proposed one
local methods = {}
local metatable = { __name = "lunode.kv.verdict", __index = methods }

---@param driver lunode.raft.driver
---@param index integer  of the script's entry
---@param place integer  in that
---@return lunode.kv.verdict
function M.new(driver, index, place)
  return setmetatable({
    driver = driver, id = ("%d %d"):format(index, place), looked = index, given = nil, ended = false, to_kill = false,
    proposed = 0,
  }, metatable)
end

-- The verdict of an entry, if it is one on this script.
local function read(self, entry)
  local at = entry.at
  local _, _, term = TAG:unpack(entry.bytes, at)
  if term == entry.term then
    local _, name, id, given = batch.next(entry.bytes, at + TAG_BYTES)
    return name == "\0script_end" and id == self.id and given or nil
  end
end

local function look_ahead(self)
  for entry in self.driver:committed(self.looked + 1) do
    self.looked = entry.index
    self.given = self.given or read(self, entry)
  end
end

local function propose(self, given)
  local driver = self.driver
  local commands = batch.new()
  commands:add_list("\0script_end", { self.id, given })
  self.proposed = driver:term()
  driver:propose_awaited(commands:take(), function(_, err)
    if err then
      self.proposed = 0
    end
  end, TAG:pack(0, 0, driver:term()))
end

---Has it given, where it is this member's to do.
---@return boolean killed
function methods:update()
  local driver = self.driver
  look_ahead(self)
  if self.given or not (self.ended or self.to_kill) then
    return self.given == "killed"
  elseif driver:is_leader() and self.proposed ~= driver:term() then
    propose(self, self.to_kill and "killed" or "ended")
  elseif self.to_kill and not driver:is_leader() and driver:leader() then
    driver:tell(driver:leader(), { "kill", self.id })
  end
  return false
end

---The script has ended here. Pauses until it is known what counts.
---@return "ended"|"killed"
function methods:await()
  self.ended = true
  while not self.given do
    coroutine.yield()
  end
  return self.given
end

function methods:ask_to_kill()
  self.to_kill = true
end

return M
