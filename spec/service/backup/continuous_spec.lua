-- lunode backup --continuous, lunode restore --to: the rows of a service as they were at any moment.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local services = require "spec.support.services"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT = "spec/service/counter.lua"

describe("a continuous backup of a service", function()
  local out, cluster, counter

  -- What a service has that runs from the copy.
  local function restored(...)
    local dir, at = tmp.dir() .. "/restored", "127.0.0.1:" .. ports.free()
    local code, _, err = lunode.run { "restore", out, dir, ... }
    assert.same({ 0, "" }, { code, err })
    assert.same({ 0, "" }, { (lunode.run { "check", dir }), "" })
    local node = lunode.start { "run", SCRIPT, "--data", dir, "--listen", at }
    local copy <close> = service.connect({ at }, { timeout = 30 })
    local value = copy:read "a"
    copy:add("a", 1) -- it goes on from there
    assert.equal(value + 1, copy:read "a")
    node:kill "TERM"
    assert.equal(0, node:wait(20))
    return value
  end

  -- How far the copy is.
  local function index()
    local _, text = lunode.run { "check", out }
    return tonumber(text:match "up to %S+ %(entry (%d+)%)\n$" or 0)
  end

  it("brings back each moment, through kill -9 of either side", function()
    out, cluster = tmp.dir() .. "/copy", services.start(SCRIPT, 1)
    counter = service.connect(cluster.addresses, { timeout = 60 })
    local function follow()
      return lunode.start { "backup", "--continuous", cluster.data(1), out }
    end
    local function applied()
      return wait.till_final(function()
        return tonumber((select(2, lunode.run { "attach", cluster.data(1), "-e", "status().applied" })))
      end, 60, "the console")
    end
    local function wait_for_copy()
      local last = applied()
      return wait.till_final(function() -- a copy that starts late may begin after that entry
        local copied = index()
        return copied >= last and copied
      end, 60, "entry " .. last)
    end
    local copier = follow() -- perhaps before there is anything to copy
    assert.equal(3, counter:add("a", 3))
    local third = wait_for_copy()
    copier:kill "KILL"
    copier:wait(10)
    cluster.kill(1)
    assert.equal(6, counter:add("a", 3))
    follow()
    wait_for_copy()
    assert.equal(3, restored("--to", tostring(third)))
    assert.equal(6, restored())
    local idle = ("@%.3f"):format(require("lunode.loop").time()) -- only a watermark can cover it
    wait.till_final(function()
      return lunode.run { "restore", "--to", idle, out, tmp.dir() .. "/idle" } == 0
    end, 60, "the backup to cover " .. idle)
    counter:close()
  end)

  it("restores the release of a moment, not that of its base backup", function()
    local dir = tmp.dir()
    local function script(label)
      local text = 'return require("lunode.service").define { name = "s", read = { label = function() return %q end } }'
      return tmp.write(dir .. "/s.lua", text:format(label))
    end
    local function start(data)
      local at = "127.0.0.1:" .. ports.free()
      lunode.start { "run", script "plain", "--data", data, "--listen", at, cwd = dir }
      local client <close> = service.connect({ at }, { timeout = 60 })
      return client:label()
    end
    assert.equal("plain", start "data")
    assert.equal(0, (lunode.run { "deploy", script "one", "data", cwd = dir }))
    local copier = lunode.start { "backup", "--continuous", "data", "history", cwd = dir }
    wait.till(function() return copier:stdout():find "following" end, 60)
    assert.equal(0, (lunode.run { "deploy", script "two", "data", cwd = dir }))
    local now = ("@%.3f"):format(require("lunode.loop").time())
    wait.till_final(function()
      return lunode.run { "restore", "--to", now, "history", "restored", cwd = dir } == 0
    end, 60)
    assert.equal("two", start "restored")
  end)
end)
