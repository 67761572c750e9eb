-- `self:replicate`: the script's state machine as a cluster member, with the options, the administration and the
-- handover of the other kinds of node (node/member, raft/admin).

local admins = require "lunode.raft.admin"
local collections = require "lunode.collections"
local forwarding = require "lunode.raft.forwarding"
local loop = require "lunode.loop"
local membership = require "lunode.node.custom.membership"
local places = require "lunode.node.member"

local M = {}

local ELECTION_TIMEOUT = 1 -- seconds; members of 0.3.0 have no option for it, and all members need the same

---@class lunode.node.custom.replicated
---@field driver lunode.raft.driver
---@field admin lunode.raft.admin
---@field private forwarding lunode.raft.forwarding
---@field private timer lunode.timer
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.replicated" }

-- Learners are listed too, so that the script can reach them while they catch up.
local function follow_config(member, driver)
  local seen
  return loop.timer(driver:heartbeat(), function()
    local config = driver:config()
    if config ~= seen and config.ids[1] then
      local list = {}
      for _, id in ipairs(config.ids) do
        list[id] = config.members[id].address
      end
      seen = config
      membership.show(member, list)
      membership.commit(member)
    end
  end, driver:heartbeat())
end

---@param member lunode.node.custom.member
---@param machine lunode.node.machine
---@return lunode.node.custom.replicated? replicated
---@return string? err
function M.open(member, machine)
  local options, talk, self = member.options, places.parts(), setmetatable({}, metatable)
  if not options.cluster then
    return nil, "self:replicate needs a cluster; use `lunode up`, or give --id, --cluster-listen and --cluster-init"
  elseif type(machine.forward or false) ~= "boolean" then
    return nil, "forward must be true or false"
  end
  local given = collections.merge({ election_timeout = ELECTION_TIMEOUT }, options.cluster)
  given.self_repair = false
  local driver, err = places.open(given, talk, {
    id = options.id, cluster = member.name, dir = options.dir .. "/raft", listen = given.listen, machine = machine,
    on_failure = options.on_failure,
  })
  if not driver then
    return nil, err
  end
  -- The members' rows are not compared, because a correct script may encode equal values in different ways.
  self.driver, self.admin = driver, admins.new(driver, function() end, { is_opaque = true })
  self.forwarding = forwarding.new(driver, self.admin, places.patience(given))
  self.timer = follow_config(member, driver)
  talk:add(self.admin --[[@as lunode.node.part]], "admin")
  if machine.forward then
    driver:propose_through(self.forwarding)
  end
  return self
end

function methods:close()
  self.timer:close()
  self.driver:close()
  for _, id in ipairs(self.driver:config().ids) do -- ends the forwarded proposals
    self.admin:link_changed(id, false)
  end
  self.forwarding:close()
  self.admin:close()
end

return M
