-- The workload of durable_spec.lua on real processes and on ext4. LUNODE_SEED chooses other requests and faults.

local clients = require "spec.workloads.durable.clients"
local data = require "spec.support.data"
local disks = require "spec.guarantees.disks"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local power_cut = require "spec.support.power_cut"
local prng = require "spec.support.prng"
local tier = require "spec.support.tier"
local wait = require "lunode.test.wait"

local SEED = math.tointeger(tonumber(os.getenv "LUNODE_SEED" or 1))
local ROUNDS = tier.is_full and 5 or 1
local PATIENCE = 20 -- seconds

local function start(self)
  local address, dir = "127.0.0.1:" .. self.run.port, self.image.dir .. "/data"
  local script = ("spec/workloads/durable/%s.lua"):format(self.kind)
  self.process = lunode.start(self.kind == "plain" and { "run", script, dir, address, env = self.env }
    or { "run", script, "--data", dir, "--listen", address, env = self.env })
end

local function await(self, predicate)
  wait.till(function()
    if self.run.violation or not self.process:is_alive() then
      error(self.run.violation or self.process:stderr(), 0)
    end
    return predicate()
  end, PATIENCE)
end

local function advance(self, count)
  await(self, clients.progress(self.run, count))
end

local faults = {}

function faults.kill(self)
  self.process:kill "KILL"
  self.process:wait()
  start(self)
end

-- The directory is replaced by what had reached the disk when the process died.
local function lose_cache(self)
  self.image:cut "1"
  data.sh("rm -r %s/data && cp -a %s/data %s && sync -f %s", self.image.dir, self.image:mount "1", self.image.dir,
    self.image.dir)
  self.image:unmount "1"
end

function faults.power_cut(self)
  self.process:kill "KILL"
  self.process:wait()
  lose_cache(self)
  start(self)
end

function faults.failed_sync(self)
  self.disk.fail()
  assert.equal(1, self.process:wait(PATIENCE))
  assert.matches("Input/output error", self.process:stderr())
  self.disk.resume()
  lose_cache(self)
  start(self)
end

-- The process is paused meanwhile, or the ballast might take the reserve at the moment when the process frees it.
local function fill(self)
  local ballast = self.image.dir .. "/ballast"
  self.process:kill "STOP"
  pcall(data.sh, "fallocate -l 1G %s; cat /dev/zero >>%s", ballast, ballast)
  self.process:kill "CONT"
  return ballast
end

-- The disk fills up in the middle of the puts, so that only the reserve can pay for the last ones.
function faults.full_disk(self)
  local ballast = fill(self)
  self.run.refusals = nil
  if self.env.CATCHES then
    await(self, function() return self.run.refusals end)
    assert(os.remove(ballast))
    return
  end
  assert.equal(1, self.process:wait(PATIENCE))
  assert.matches("exiting, .*free some space", self.process:stderr())
  assert(os.remove(ballast))
  start(self)
end

function faults.deletions_on_a_full_disk(self)
  self.run.operations = { "get", "delete" }
  advance(self, 2)
  local ballast = fill(self)
  advance(self, 3)
  faults.kill(self)
  advance(self, 3)
  assert(os.remove(ballast))
  self.run.operations = nil
end

local function workload(kind, protocol, names, never_sync)
  local image, why = power_cut.disk()
  if not image then
    return pending(why)
  end
  local self = { kind = kind, image = image }
  disks.failing(self)
  self.env.PROTOCOL, self.env.NEVER_SYNC = protocol, never_sync
  self.env.CATCHES = (SEED + #kind + #protocol) % 2 == 0 and "1" or nil
  self.run = { seed = SEED, protocol = protocol, host = "127.0.0.1", port = ports.free(), answered = { 0, 0, 0, 0 } }
  local random, tasks = prng.new(SEED + #kind + protocol:byte()), clients.start(self.run)
  start(self)
  local ok, err = pcall(function()
    for _ = 1, ROUNDS do
      local left = table.move(names, 1, #names, 1, {})
      while left[1] do
        advance(self, random:int(2, 10))
        faults[table.remove(left, random:int(1, #left))](self)
      end
    end
    advance(self, 2)
  end)
  self.run.is_over = true
  for _, one in ipairs(tasks) do
    one:join()
  end
  return ok, err
end

describe("on real processes, under kills, power cuts, failed syncs and a full disk,", function()
  local ALL = { "kill", "power_cut", "failed_sync", "full_disk", "deletions_on_a_full_disk" }
  for _, kind in ipairs { "plain", "node" } do
    for _, protocol in ipairs { "tcp", "udp", "http", "rpc" } do
      it(("%s.lua loses no write that it has acknowledged over %s"):format(kind, protocol), function()
        assert(workload(kind, protocol, ALL))
      end)
    end
  end

  it("a script that never syncs is found out", function()
    local _, err = workload("plain", "tcp", { "power_cut", "power_cut", "power_cut" }, "1")
    assert.matches("a write is lost", err)
  end)
end)
