-- The upgrade steps that `lunode check` finds, in directories that the last release has written.

local data = require "spec.support.data"
local fs = require "lunode.util.fs"
local json = require "lunode.json"
local kinds = require "spec.guarantees.kinds"
local lunode = require "spec.support.lunode"
local real = require "spec.guarantees.real"
local releases = require "spec.support.releases"
local tmp = require "lunode.test.tmp"

local OLD = releases.build "828fdf7e"
local KV = 'require("lunode.kv").command("ONE", { arity = 1, flags = { "readonly" }, run = function() return 1 end })\n'
local SCRIPT = 'local db = assert(require("lunode.store").open "data") db:put("a", "b") db:commit() db:close()'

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

local function run_old(dir, ...)
  local code, out, err = lunode.run { bin = fs.absolute(OLD), cwd = dir, ... }
  assert.equal(0, code, out .. err)
end

local function with_old(title, fn)
  it(title, function()
    if not OLD then
      return pending "this checkout has no such history"
    end
    fn()
  end)
end

-- Calls `fn` with a running cluster of the last release. `prepare` may change the cluster before it starts.
local function scenario(name, title, fn, prepare)
  for _, kind in ipairs(kinds) do
    if kind.name == name then
      with_old(("%s: %s"):format(title, name), function()
        real.new(kind):run(function(cluster)
          for _, member in ipairs(cluster) do
            member.bin = fs.absolute(OLD)
          end
          if prepare then
            prepare(cluster)
          end
          cluster:launch()
          fn(cluster, cluster[1])
        end)
      end)
    end
  end
end

describe("lunode check", function()
  for _, name in ipairs { "kv", "service", "own store" } do
    scenario(name, "says that a directory needs no step, and nothing after its upgrade", function(cluster, member)
      cluster:stop(member)
      assert.matches("^the directory needs no step;", advice(member.dir))
      member.bin = nil
      cluster:start(member)
      cluster:check(member)
      cluster:stop(member)
      assert.equal("", advice(member.dir))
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

  scenario("service", "says that it has not seen a running service's script, and finds it in a backup",
    function(cluster, member)
      assert.matches("script was not checked", (select(2, cluster:lunode("check", member.dir))))
      run_old(cluster.dir, "backup", member.dir, "copy")
      assert.matches("^service.define: figures was removed", advice(cluster.dir .. "/copy"))
      tmp.write(cluster.dir .. "/next.lua", 'require "lunode.wall_clock"\n' .. cluster.script)
      run_old(cluster.dir, "deploy", "next.lua", member.dir)
      run_old(cluster.dir, "backup", member.dir, "deployed")
      assert.matches("a timer of `wall_clock.at` in next.lua", advice(cluster.dir .. "/deployed"))
    end, function(cluster)
      cluster.script = cluster.script:gsub('name = "map",', "%0 figures = function() return {} end,")
    end)

  scenario("service", "names the changes of behavior that raise no error", function(cluster, member)
    cluster:stop(member)
    assert.matches("^if a handler [^\n]*`task.while_connected`[^\n]*\nif an operation [^\n]*\n[^\n]* 2 steps;",
      advice(member.dir))
  end, function(cluster)
    cluster.script = [[
      local task = require "lunode.task"
      local function poll(jobs) repeat task.sleep(1) until jobs[1] end
      local function decline() return false, "not now" end
    ]] .. cluster.script
  end)

  scenario("kv", "loads a deployed script", function(cluster, member)
    tmp.write(cluster.dir .. "/next.lua", KV .. [[
      require("lunode.socket").install { collect = true }
      local function later() return require("lunode.workers").start("job", { let_finish = true }) end
      local function decline() return false, "not now" end
      local function remind(at) require("lunode.wall_clock").at(at, print) end
      assert(not os.getenv "BROKEN", "it is broken")]])
    run_old(cluster.dir, "deploy", "next.lua", member.dir)
    cluster:stop(member)
    assert.matches("^install: collect was removed.*\nworkers.start: let_finish was removed.*\nif a command .*\n"
      .. "a timer of `wall_clock.at` .* 4 steps;", advice(member.dir))
    assert.matches("^the stored next.lua does not load %(.*it is broken%); run this command again",
      advice(member.dir, { BROKEN = "1" }))
  end)

  scenario("store machine", "names plain files and an unfinished deploy", function(cluster, member)
    cluster:stop(member)
    assert.matches("^the state machine runs from plain files[^\n]*\n[^\n]* 1 step;[^\n]*\n$", advice(member.dir))
    data.sh("cp spec/formats/release-2 %s/releases.next", member.dir)
    assert.matches("^the deploy of release %x+ is unfinished", advice(member.dir))
  end)

  -- The only member connects to nobody, so the address that it has announced is never used.
  scenario("kv", "names the secret of a member whose address is not loopback", function(cluster, member)
    cluster:stop(member)
    assert.matches("^member n1 is at n1.invalid:7000, so the members need a secret", advice(member.dir))
  end, function(cluster)
    cluster.init = "n1=n1.invalid:7000"
  end)

  with_old("names the commits of a plain script, until this version has opened its store", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/script.lua", SCRIPT)
    run_old(dir, "run", "script.lua")
    assert.matches("`group_commit = false`, and let the script commit[^\n]*\n[^\n]* 1 step;", advice(dir .. "/data"))
    assert.equal(0, (lunode.run { "run", "script.lua", cwd = dir }))
    assert.equal("", advice(dir .. "/data"))
  end)

  with_old("names the reserve that does not fit on the disk", function()
    local dir, why = data.small_disk "1m"
    if not dir then
      return pending(why)
    end
    tmp.write(dir .. "/script.lua", SCRIPT)
    run_old(dir, "run", "script.lua")
    assert.matches("the store needs 1[.0]* MiB of free space", advice(dir .. "/data"))
  end)
end)
