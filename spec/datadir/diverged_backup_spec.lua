-- What the tools for data directories say of a member that is known to have diverged.
local lunode = require "spec.support.lunode"
local shell_page = require "spec.support.shell_page"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT = [[
return require("lunode.node").define { name = "c", start = function(self)
  local raft = self:replicate { forward = true, state = {}, apply = function(state)
    state.is_odd = self.id == "n3"
    return true
  end }
  self:serve { diverge = function() return raft:propose {} end }
end }]]

it("the backup of a diverged member is refused, whether it runs or not", function()
  local dir, host = tmp.dir(), select(2, shell_page.on_own_address "")
  local function run(...)
    local code, out, err = lunode.run { cwd = dir, seconds = 120, ... }
    return code .. " " .. out .. err
  end
  tmp.write(dir .. "/c.lua", SCRIPT)
  local up = lunode.start { cwd = dir, "up", "--listen", host .. ":7000", "c.lua", "--", "--self-repair", "no" }
  wait.till(function() return assert(up:is_alive(), up:stderr()) and up:stdout():find "ready" end, 120)
  till_seldom(function() return run("repl", "-e", ("peer('%s:7000'):diverge()"):format(host)):find "^0 true" end, 120)
  till_seldom(function()
    run("cluster", "verify", "--data", "cluster")
    return up:stderr():find "health: the data of n3 have diverged"
  end, 120)
  assert.matches("^1 .*back up another member", run("backup", "cluster/n3", "running-3"))
  assert.not_matches("differ", run("backup", "cluster/n1", "running-1"))
  assert.matches("stop the member first", run("check", "cluster/n1"))
  assert.matches("back up the directory above it", run("dump", "cluster/n1"))

  up:kill "TERM"
  up:wait(120)
  assert.matches("^1 .*back up another member", run("backup", "--stale", "cluster/n3", "stopped-3"))
  assert.matches("data differ from other members", run("check", "cluster/n3"))
  assert.not_matches("differ", run("backup", "--stale", "cluster/n1", "stopped-1"))
  assert.matches('"orphans":0', run("check", "--format", "json", "cluster/n1/raft")) -- a field of 0.6.0
end)
