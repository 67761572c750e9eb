-- A rolling upgrade from the current release and its rollbacks, as in docs/guide/upgrade.md, under load, for each kind
-- of node.

local data = require "spec.support.data"
local files = require "spec.guarantees.files"
local kinds = require "spec.guarantees.kinds"
local operator = require "spec.guarantees.operator"
local real = require "spec.guarantees.real"
local releases = require "spec.support.releases"
local shell_page = require "spec.support.shell_page"
local tmp = require "lunode.test.tmp"

local RELEASE = "b12de32b"

local COMMAND = [[
  require("lunode.kv").command("EXTEND", { arity = 3, flags = { "write" }, keys = { 1, 1, 1 },
    run = function(ctx, key, text) return ctx:call("APPEND", key, text) end })]]

-- The load appends to each key through one member, so the longest value is the newest.
local QUORUMS = [[
  return require("lunode.node").define { name = "map", start = function(self)
    local function merge(_, key, value)
      if #value > #(self.store:get(key) or "") then self.store:put(key, value) end
      return self.store:get(key) or ""
    end
    local function spread(_, key, value)
      for _, reply in ipairs(assert(self.peers:quorum("merge", { key, value }))) do
        value = #reply.value > #value and reply.value or value
      end
      return value
    end
    self.peers:serve { merge = merge }
    self:serve {
      put = spread,
      get = function(_, key) return spread(_, key, "") end,
      append = function(_, key, text)
        local value = merge(_, key, (self.store:get(key) or "") .. text)
        return spread(_, key, value) and #value
      end,
    }
  end }]]

local KINDS = {
  { name = "kv cluster with a custom command", family = "kv", size = 3, script = COMMAND, prepare = function(cluster)
    cluster.words, cluster.commands.append = { "--load", "map.lua" }, { "EXTEND" }
  end },
  { name = "custom node with peers", family = "custom", size = 3, script = QUORUMS, prepare = function(cluster)
    cluster.election_timeout = nil
  end },
  table.unpack(kinds),
}

for _, kind in ipairs(kinds) do
  if kind.name == "snapshot machine" then
    KINDS[#KINDS + 1] = { name = "machine with fields of its own", family = "custom", size = 3,
      script = kind.script:gsub("machine.forward = true", "%0 machine.version, machine.store = 3, rows") }
  end
end

local function roll_back(cluster, member, bin)
  assert.equal(0, cluster:stop(member))
  if cluster.kind.family == "custom" then
    operator.succeed(cluster, "backup", member.dir .. "/store", member.dir .. ".store")
    data.sh("cd %s && rm -rf store USAGE && mv %s store", member.dir, member.dir .. ".store")
  end
  member.bin = bin
  cluster:start(member)
end

local function upgrade(cluster)
  local released = cluster[1].bin
  local family = cluster.kind.family
  local has_leader = cluster[2] and cluster.election_timeout and family ~= "driver"
  cluster:launch()
  cluster:fill(20, 3200)
  files.age(cluster, cluster[1])
  local load = cluster:load(0.02)
  load.advance()
  local function upgrade_member(i)
    local member = cluster[i]
    assert.equal(0, cluster:stop(member))
    member.bin = nil
    cluster:start(member)
    load.advance()
    assert(cluster:is_running(member), member.id .. " has stopped")
    for _, leader in ipairs(has_leader and cluster[i + 1] and { member, cluster[i + 1] } or {}) do -- of each release
      operator.admin(cluster, member, "transfer", leader.id)
      load.advance()
    end
  end
  local reversible = family == "custom" and math.max(#cluster - 1, 1) or #cluster - 1
  for i = 1, reversible do
    upgrade_member(i)
  end
  for i = 1, reversible do
    roll_back(cluster, cluster[i], released)
    load.advance()
    assert(cluster:is_running(cluster[i]), cluster[i].id .. " has stopped after its rollback")
  end
  for i = 1, #cluster do
    upgrade_member(i)
  end
  load.stop()
  cluster:check()
  for _, member in ipairs(cluster) do
    assert.not_matches("health: ", (cluster:log(member):gsub("health: [^\n]*a sync of", ""))) -- a busy disk may stall
  end
  if has_leader then
    operator.admin(cluster, cluster[1], family == "custom" and "wait" or "verify")
  end
end

describe("a rolling upgrade from " .. RELEASE .. " keeps serving, and loses no acknowledged write:", function()
  local released = releases.build(RELEASE)

  for _, kind in ipairs(KINDS) do
    it(kind.name, function()
      if not released then
        return pending "this checkout has no such history"
      end
      local cluster = real.new(kind)
      for _, member in ipairs(cluster) do
        member.bin = data.sh("realpath %s", released):match "[^\n]+"
      end
      if kind.prepare then
        kind.prepare(cluster)
      end
      cluster:run(upgrade)
    end)
  end
end)

it("docs/guide/upgrade.md does what it says", function()
  local released, dir = releases.build(RELEASE), tmp.dir()
  if not released then
    return pending "this checkout has no such history"
  end
  data.sh('ln -s "$(realpath %s)" %s', released:match "^(.*)/bin/", dir .. "/old")
  shell_page.follow("docs/guide/upgrade.md", dir)
end)
