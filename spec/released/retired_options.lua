-- Releases that use the options which 0.12.0 has retired, and their successors after the steps of CHANGELOG.md.

local tmp = require "lunode.test.tmp"

local M = {}

---@class spec.released.retired_options
---@field replaced string  a pattern in the kind's script
---@field before string  replaces it in the release that the earlier version deploys
---@field after string  replaces it in later releases
---@field has_effect fun(cluster: table, member: table): any, string?  whether the member runs the replacement

-- By the name of the kind.
---@type table<string, spec.released.retired_options>
local RELEASES = {
  ["sharded service"] = {
    replaced = "sharded = true,",
    before = "spread = true, figures = function() return { answer = 42 } end,",
    after = "sharded = true, metrics = function() return { answer = 42 } end,",
    has_effect = function(cluster, member)
      local _, text = cluster:get(member, "/metrics")
      return text:find "answer%S* 42\n", text
    end,
  },
  ["snapshot machine"] = {
    replaced = "local raft = self:replicate%(machine%).-local methods = {",
    before = [[
      require("lunode.openresty").install { grace = 5, collect = true }
      require("lunode.socket").install { grace = 5, collect = true }
      local pool = require("lunode.workers").start("job", { count = 1, let_finish = true })
      machine.cancel_timers, machine.cancel_reads = true, true
      %0 answer = function() return pool:call("answer", {}) end,]],
    after = [[
      require("lunode.openresty").install()
      require("lunode.socket").install()
      local pool = require("lunode.workers").start("job", { count = 1 })
      %0 answer = function() return pool:call("answer", {}) end,]],
    has_effect = function(cluster, member)
      local answer, err = cluster:call(member, "answer")
      return answer == 42, err
    end,
  },
}

local function replace(script, pattern, replacement)
  local replaced, count = script:gsub(pattern, replacement)
  assert(count == 1, "the script has no place for the retired options")
  return replaced
end

---Puts the retired options of the cluster's kind, if it has any, into the file that is deployed next.
---`cluster.script` becomes the version without them.
---@param cluster table
function M.write(cluster)
  local release = RELEASES[cluster.kind.name]
  if release then
    tmp.write(cluster.dir .. "/job.lua", "return { answer = function() return 42 end }")
    tmp.write(cluster.dir .. "/map.lua", replace(cluster.script, release.replaced, release.before))
    cluster.script = replace(cluster.script, release.replaced, release.after)
  end
end

---Waits until a member serves what the release has added to the kind's script.
---@param cluster table
---@param member table
function M.check(cluster, member)
  local release = RELEASES[cluster.kind.name]
  if release then
    cluster:till("the release's additions on " .. member.id, function()
      return release.has_effect(cluster, member)
    end, 20)
  end
end

return M
