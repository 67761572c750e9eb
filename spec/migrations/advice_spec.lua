-- The upgrade steps that `lunode check` finds, in directories that 0.11.0 has written.

local data = require "spec.support.data"
local json = require "lunode.json"
local lunode = require "spec.support.lunode"
local samples = require "spec.migrations.samples"
local tmp = require "lunode.test.tmp"

-- The lines about the upgrade, without their prefix.
local function advice(dir, env)
  local before = data.contents(dir)
  local code, out, err = lunode.run { "check", dir, env = env }
  assert.equal(0, code, out .. err)
  assert.same(before, data.contents(dir))
  local lines = {}
  for line in out:gmatch "upgrade: ([^\n]*\n)" do
    lines[#lines + 1] = line
  end
  return table.concat(lines)
end

local function extract(sample)
  local dir = tmp.dir()
  samples.extract(sample, dir)
  return dir
end

describe("lunode check", function()
  for _, sample in ipairs { "kv/plain", "service/stopped", "own store/plain" } do
    it("says that a directory needs no step, and nothing after its upgrade: " .. sample, function()
      samples.open(sample):run(function(cluster)
        local member = cluster[1]
        assert.matches("^the directory needs no step;", advice(member.dir))
        cluster:start(member)
        cluster:check(member)
        cluster:stop(member)
        assert.equal("", advice(member.dir))
      end)
    end)
  end

  it("names the retired names and the missing `tags` of each shard's script", function()
    local dir = tmp.dir()
    data.sh("tar -xzf spec/formats/service/entries-4/sharded.tar.gz -C %s", dir)
    local steps = "keys with the same {tag}[^\n]*\nservice.define: spread was removed[^\n]*\n[^\n]* 2 steps;[^\n]*\n"
    assert.matches("^" .. steps .. steps .. "$", advice(dir))
    local _, out = lunode.run { "check", "--format", "json", dir .. "/g1" }
    assert.equal(2, #json.decode(out).upgrade)
  end)

  it("says that it has not seen the script of a service that was killed, and finds it in a backup", function()
    assert.matches("script was not checked", advice(extract "service/plain" .. "/n1"))
    local dir = extract "service/backups"
    assert.matches("^service.define: figures was removed", advice(dir .. "/copy"))
    assert.matches("a timer of `wall_clock.at` in map.lua", advice(dir .. "/deployed"))
  end)

  it("names the changes of behavior that raise no error", function()
    assert.matches("^if a handler [^\n]*`task.while_connected`[^\n]*\nif an operation [^\n]*\n[^\n]* 2 steps;",
      advice(extract "service/behavior" .. "/n1"))
  end)

  it("loads a deployed script", function()
    local dir = extract "kv/steps" .. "/n1"
    assert.matches("^install: collect was removed.*\nworkers.start: let_finish was removed.*\nif a command .*\n"
      .. "a timer of `wall_clock.at` .* 4 steps;", advice(dir))
    assert.matches("^the stored map.lua does not load %(.*it is broken%); run this command again",
      advice(dir, { BROKEN = "1" }))
  end)

  it("names a machine's plain files and an unfinished deploy", function()
    local dir = extract "store machine/plain" .. "/n1"
    assert.matches("^the state machine runs from plain files[^\n]*\n[^\n]* 1 step;[^\n]*\n$", advice(dir))
    data.sh("cp spec/formats/release-2 %s/releases.next", dir)
    assert.matches("^the deploy of release %x+ is unfinished", advice(dir))
  end)

  it("names the secret of a member whose address is not loopback", function()
    assert.matches("^member n1 is at n1.invalid:7000, so the members need a secret",
      advice(extract "kv cluster/remote" .. "/n1"))
  end)

  it("names the commits of a plain script, until this version has opened its store", function()
    local dir = extract "script/plain"
    assert.matches("`group_commit = false`, and let the script commit[^\n]*\n[^\n]* 1 step;", advice(dir .. "/n1"))
    assert.equal(0, (lunode.run { "run", "map.lua", cwd = dir }))
    assert.equal("", advice(dir .. "/n1"))
  end)

  it("names the reserve that does not fit on the disk", function()
    local dir, why = data.small_disk "1m"
    if not dir then
      return pending(why)
    end
    samples.extract("script/plain", dir)
    assert.matches("the store needs 1[.0]* MiB of free space", advice(dir .. "/n1"))
  end)
end)
