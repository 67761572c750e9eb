-- docs/guide/production.md: the entry point of examples/container, with the StatefulSet's command and variables. A pod
-- is a process with a network, a host name and an /etc/hosts of its own; its volume is its working directory.
local body = require "lunode.test.body"
local json = require "lunode.json"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local real = require "spec.support.real"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local ENTER = 'hostname "$1" && mount --bind "$2" /etc/hosts && shift 2 && exec "$@"'

describe("members in containers", function()
  real.it("bootstrap, join and replace a lost volume, all with the same arguments", function(world)
    local manifest = assert(tmp.read "examples/container/statefulset.yaml")
    local program, kind = manifest:match "command: %[(%S+), (%S+)%]"
    local env = {
      PATH = ("%s:%s/examples/container:%s"):format(lunode.bin:match "^(.*)/",
        select(2, process.run { "pwd" }):match "[^\n]*", os.getenv "PATH"),
      LUNODE_REQUIREPASS = "password", REDISCLI_AUTH = "password", LUNODE_CLUSTER_SECRET = ("s"):rep(32),
    }
    for name, value in manifest:gmatch "{ name: ([%u_]+), value: (.-) }" do
      env[name] = value
    end
    for i = 1, 5 do
      world:node("n" .. i, { "sleep", "infinity" }) -- only for its network
    end
    world:run(0)
    local hosts, places, pods = tmp.dir() .. "/hosts", {}, {}
    local function place(name, network)
      places[name] = network
      local lines = { "127.0.0.1 localhost\n" }
      for pod, at in pairs(places) do
        lines[#lines + 1] = ("%s %s.%s\n"):format(world:get(at).address, pod, env.MEMBER_DOMAIN)
      end
      tmp.write(hosts, table.concat(lines))
    end
    local function inside(name, ...)
      local words = world:get(places[name]).host:wrapper()
      local rest = { "unshare", "--map-root-user", "--uts", "--mount", "sh", "-c", ENTER, "sh", name, hosts, ... }
      words.env = env
      return table.move(rest, 1, #rest, #words + 1, words)
    end
    local function start(name, volume)
      local words = inside(name, program, kind)
      words.cwd = volume or tmp.dir()
      pods[name] = process.start(words)
      return words.cwd
    end
    local function exec(name, ...)
      return (select(2, process.run(inside(name, ...))))
    end
    local function wait_for_voters(count)
      body.extend()
      local ids
      wait.till_final(function()
        local status = json.decode(exec("lunode-0", "lunode", "cluster", "status", "--format", "json")) or {}
        ids = {}
        for _, member in ipairs(status.members or {}) do
          ids[#ids + 1] = member.voter == "yes" and member.state == "ok" and member.id or nil
        end
        return #ids == count and status.voters == count and status.leader ~= ""
      end, 120, count .. " voters")
      table.sort(ids)
      return table.concat(ids, " ")
    end
    local function expect(name, reply, ...)
      local words = { "redis-cli", "-p", "6380", ... }
      wait.till_final(function()
        return exec(name, table.unpack(words)) == reply .. "\n"
      end, 60, reply .. " from " .. name)
    end

    for i = 0, 3 do
      place("lunode-" .. i, "n" .. i + 1)
    end
    start "lunode-0"
    start "lunode-1"
    local volume = start "lunode-2"
    assert.equal("lunode-0 lunode-1 lunode-2", wait_for_voters(3))
    expect("lunode-1", "OK", "set", "greeting", "hello")

    start "lunode-3"
    assert.matches("^lunode%-0 lunode%-1 lunode%-2 lunode%-3%-%x+$", wait_for_voters(4))
    expect("lunode-3", "hello", "get", "greeting")

    pods["lunode-2"]:close() -- it is rescheduled: the same volume at another IP address
    place("lunode-2", "n5")
    start("lunode-2", volume)
    expect("lunode-2", "hello", "get", "greeting")

    pods["lunode-1"]:close()
    volume = start "lunode-1"
    wait.till(function() return pods["lunode-1"]:stderr():find "lunode cluster remove lunode%-1 " end, 120)
    local logged, command = tmp.read("docs/guide/production.md"):match "(start%-member: .-)….- %-%- ([^\n]*)"
    assert.is_truthy(pods["lunode-1"]:stderr():find(logged, 1, true))
    assert.is_nil(tmp.read(volume .. "/identity"))
    wait.till_final(function()
      exec("lunode-0", "sh", "-c", command)
      return tmp.read(volume .. "/identity")
    end, 120, "the replacement to join")
    assert.matches("^lunode%-0 lunode%-1%-%x+ lunode%-2 lunode%-3%-%x+$", wait_for_voters(4))
    expect("lunode-1", "hello", "get", "greeting")
  end)
end)
