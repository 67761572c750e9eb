-- The whole life of a program, on real processes and without ever starting afresh. Steps run under load. After each,
-- every member must serve the data of `cluster.history` with the code of `cluster.version`.
--
-- The life begins on the previous release. Its upgrade comes early, so that the other stages test this release, on
-- directories that the previous one has created.
--
-- The programs in programs/ are the map of spec/guarantees/kinds.lua, with these further operations:
--
--   stored(key)          the record as it is stored
--   label()              the member's version, data file, setting and secret
--   wait(), ring(text)   a blocking call, and the call that ends it

local backups = require "spec.lives.backups"
local busted = require "busted"
local clients = require "spec.lives.clients"
local data = require "spec.support.data"
local deployment = require "spec.lives.deployment"
local operator = require "spec.guarantees.operator"
local project = require "spec.lives.project"
local releases = require "spec.support.releases"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local M = {}

local REST = 0.25 -- seconds between the calls of a client
local SHAPES = { '^%["', '^{"text":' }

local function compare(cluster)
  cluster:check()
  project.check(cluster)
  if cluster.commands then
    clients.use_redis_cli(cluster, cluster[#cluster])
  end
  cluster:insist("a record in the shape of this version", function(call)
    cluster.history:append(call, "first")
    local record, err = call("stored", "first")
    return record and record:find(SHAPES[cluster.version.shape]), record or err
  end)
end

-- The load stops for the comparison, because the record cannot judge a read that overlaps a write.
local function step(cluster, name, action)
  cluster.fault = name
  local load = cluster:load(REST)
  load.advance(0)
  action(load)
  load.advance(1)
  load.stop()
  compare(cluster)
end

local function simulate(cluster)
  local dir = project.write(cluster, cluster.version)
  local code, output = project.test(dir)
  assert(code == 0 and output:find "1 passed", output)
  project.edit(dir .. "/lib/records.lua", "old %.%. text", "text")
  code, output = project.test(dir, "--keep", "none") -- saves the search for the faults that it needs
  assert(code == 1 and output:find "an append is lost", output)
end

local function begin(cluster)
  cluster.fault = "the first start"
  project.write(cluster, cluster.version, cluster.dir)
  cluster:launch()
  cluster:fill(10, 800)
  compare(cluster)
  step(cluster, "a deploy with the previous release", function()
    project.deploy(cluster, { name = "deployed", shape = 1, max_text = 1000 })
  end)
end

local function upgrade(cluster)
  cluster.bin = nil
  for _, member in ipairs(cluster) do
    step(cluster, "the upgrade of " .. member.id, function()
      cluster:shut_down(member)
      member.bin = nil
      cluster:resume(member)
    end)
  end
end

local function meet_clients(cluster)
  step(cluster, "clients that pipeline, fail and close early", function()
    for _, member in ipairs(cluster) do
      clients.pipeline(cluster, member)
      clients.lack_certificate(cluster, member)
      clients.be_refused(cluster, member, "too long", "append", "first", ("x"):rep(cluster.version.max_text + 1))
      if cluster.kind.rules then
        clients.be_refused(cluster, member, "PERM", "del", "first")
      end
    end
    clients.close_early(cluster)
  end)
end

local function deploy(cluster)
  local good = { name = "reshaped", shape = 2, max_text = 2000 }
  local finish, wake = clients.fall_silent(cluster, cluster[1]), clients.block(cluster, cluster[2])
  step(cluster, "a deploy that changes the shape of the data, while calls wait", function()
    project.deploy(cluster, good, "--directory", "--exclude", "spec")
    finish(project.label(cluster))
    wake()
  end)
  step(cluster, "a deploy that does not load", function()
    local dir = project.write(cluster, { name = "broken", shape = 2, max_text = 3000 })
    project.edit(dir .. "/lib/records.lua", "return M\n", "error 'a broken module'")
    cluster:till("the refusal", function()
      local code, output = project.try_deploy(cluster, dir, "map.lua")
      assert(code ~= 0, output)
      return code == 1 and output:find "a broken module", output
    end)
  end)
  step(cluster, "a bad deploy", function()
    project.deploy(cluster, { name = "bad", shape = 2, max_text = 10 })
    clients.be_refused(cluster, cluster[1], "too long", "put", "first", "an ordinary text")
  end)
  step(cluster, "its rollback", function()
    project.roll_back(cluster, good)
    cluster:fill(1, 800)
  end)
end

local function change_members(cluster)
  step(cluster, "a crash of the leader", function()
    operator.admin(cluster, cluster[1], "transfer", cluster[1].id)
    cluster:stop(cluster[1], "KILL")
    cluster:resume(cluster[1])
  end)
  step(cluster, "a deploy while a member is absent", function(load)
    cluster:shut_down(cluster[2])
    project.deploy(cluster, { name = "missed", shape = 2, max_text = 4000 })
    load.advance(1)
    cluster:resume(cluster[2])
  end)
  step(cluster, "a join", function()
    cluster:join()
  end)
  step(cluster, "a removal", function()
    operator.remove(cluster, cluster[3])
  end)
  step(cluster, "a rebuild", function()
    operator.admin(cluster, cluster[1], "rebuild", cluster[2].id, "--force")
  end)
  if cluster.kind.is_sharded then
    step(cluster, "a new shard", function()
      cluster:add_shard "g3"
    end)
  end
end

local function restore(cluster)
  for _, way in ipairs(tier.sample(cluster.kind.backups, cluster.kind.backups[1])) do
    local dir, rewind = tmp.dir(), nil
    step(cluster, ("the %s backup"):format(way), function(load)
      rewind = backups[way](cluster, dir, load)
    end)
    cluster.fault = ("the restore of the %s backup"):format(way)
    backups.start_from(cluster, dir)
    rewind()
    compare(cluster)
  end
  step(cluster, "joins after the restore", function()
    cluster:join()
    cluster:join()
  end)
end

local function grow(cluster)
  if not tier.is_full then
    return
  end
  step(cluster, "ten times the data and the clients", function()
    cluster:fill(100, 1600)
    local loads = {}
    for i = 1, 9 do
      loads[i] = cluster:load(REST)
    end
    loads[#loads].advance(1)
    for _, load in ipairs(loads) do
      load.stop()
    end
  end)
end

local function retire(cluster)
  cluster.fault = "the last shutdown"
  operator.admin(cluster, cluster[1], "verify")
  for _, member in ipairs(cluster) do
    cluster:shut_down(member)
    operator.succeed(cluster, "check", member.dir)
  end
end

---@class spec.lives.kind
---@field name string
---@field family "custom"|"service"|"kv"  also its directory in programs/
---@field size integer  the members of the first group
---@field is_sharded? boolean
---@field words? string[]  further options of its members
---@field commands? table<string, string[]>  if it speaks the Redis protocol: the operations that have other names there
---@field rules? string  if it has users: the ACL rules of its clients, which must deny DEL
---@field backups string[]  its ways in backups.lua; only --full takes more than the first

---@param kind spec.lives.kind
function M.describe(kind)
  local bin = releases.build(releases.LAST)
  busted.it(kind.name .. " keeps its data and its code through a whole life", function()
    if not bin then
      return busted.pending "this checkout has no such history"
    end
    local cluster = deployment.new(kind, data.sh("realpath %s", bin):match "[^\n]+")
    cluster.version = { name = "plain", shape = 1, max_text = 900 }
    for _, stage in ipairs { simulate, begin, upgrade, meet_clients, deploy, change_members, restore, grow, retire } do
      cluster:run(stage)
    end
  end)
end

return M
