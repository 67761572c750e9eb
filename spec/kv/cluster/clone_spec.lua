-- A copy of a member's disk that is started while that member runs.

local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

describe("a clone of a running member", function()
  it("is refused and named, and the member keeps its address", function()
    local at, clone_dir = {}, tmp.dir() .. "/clone"
    for i = 1, 3 do
      at[i] = "127.0.0.1:" .. ports.free()
    end
    local function start(id, address, dir)
      return lunode.kv { "--id", id, "--cluster-listen", address, "--cluster-address", address,
        "--cluster-init", ("n1=%s,n2=%s"):format(at[1], at[2]), dir = dir, patient = false }
    end
    local function await_write(node)
      wait.till(function() return pcall(node.client, node) end, 60, "its port")
      wait.till(function() return node:client():call("SET", "k", "v").ok end, 60, "a write")
    end
    local first, second = start("n1", at[1]), start("n2", at[2])
    await_write(second)
    assert.equal(0, second:stop())
    assert.equal(0, (process.run { "cp", "-a", second.dir, clone_dir }))
    second = start("n2", at[2], second.dir)
    await_write(second)

    local clone = start("n2", at[3], clone_dir)
    local refusal = ("two processes have the id n2: the one at %s .* the one at %s "):format(at[2], at[3])
    for _, node in ipairs { first, clone } do
      wait.till(function() return node.process:stderr():find(refusal) end, 60, "the refusal")
    end
    wait.till(function() return clone.process:stderr():find("the member at %S+ refuses this one") end, 60, "its move")
    await_write(second)
    assert.not_matches("is now at", first.process:stderr() .. second.process:stderr())
  end)

  it("is not ready without Raft either, whereas a member that has lost its peer is", function()
    local script = tmp.write(tmp.dir() .. "/pair.lua", [[
      return require("lunode.node").define { name = "pair", start = function(self) self.peers:serve {} end }]])
    local function address() return "127.0.0.1:" .. ports.free() end
    local at = { address(), address() }
    local function start(id, listen)
      local page = address()
      local child = lunode.start { "run", script, "--id", id, "--data", tmp.dir() .. "/data", "--listen", address(),
        "--http", page, "--cluster-listen", listen, "--cluster-init", ("n1=%s,n2=%s"):format(at[1], at[2]) }
      return function(path) return http.get("http://" .. page .. path) or { body = "" } end, child
    end
    local first = start("n1", at[1])
    local _, second = start("n2", at[2])
    wait.till(function() return first("/metrics").body:find 'peer_connected{peer="n2"} 1' end, 60, "the link")
    local clone = start("n2", address())
    wait.till(function() return clone("/readyz").body:find "two processes have the id n2" end, 60, "the refusal")
    assert.equal(503, clone("/readyz").status)
    second:kill "KILL"
    wait.till(function() return first("/metrics").body:find 'peer_connected{peer="n2"} 0' end, 60, "the loss")
    assert.equal(200, first("/readyz").status)
  end)
end)
