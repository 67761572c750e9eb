-- What a release has published keeps working: its API is still there, and takes the same arguments.

local api = require "spec.released.api"
local kv = require "lunode.kv"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

describe("the public API", function()
  it("has every function, field, option, command and route of each release", function()
    local http_port = ports.free()
    local node = lunode.kv { "--http", "127.0.0.1:" .. http_port }
    local code, reference = lunode.run { "run", "docs/reference.lua" }
    assert.equal(0, code)
    local current = api.list(lunode.bin, reference, node.port, http_port)
    local released = sorted.keys(api.released())
    assert.is_true(#released > 2500)
    assert.equal("", table.concat(api.missing(released, current), "\n"), "these have changed since their release")
  end)

  it("has no internal in its appendix that the first releases did not publish", function()
    local is_released = {}
    for item, version in pairs(api.released()) do
      if version == "0.1.0" or version == "0.2.0" then -- later releases publish none
        is_released[item:match "^%S+ %S+ ?%S*"] = true
      end
    end
    local internals = api.internals(select(2, lunode.run { "run", "docs/reference.lua" }))
    assert.is_true(#internals > 300)
    for _, item in ipairs(internals) do
      assert.is_true(is_released[item:match "^%S+ %S+ %S+"], item .. ": remove it from docs/public.txt")
    end
  end)

  it("counts a removal, a new required argument and a dropped argument as breaks", function()
    local broken = { "field a gone", "function a f 1/2", "function a g 1/2" }
    assert.same(broken, api.missing({ "function a h 1/1", table.unpack(broken) },
      { "function a f 2/2", "function a g 1/1", "function a h 0/3" }))
  end)
end)

-- The reference no longer has these under their names, and so neither has lua.txt.
describe("the API of a093453", function()
  local node

  before_each(function()
    node = assert(kv.start { host = "127.0.0.1", port = 0, dir = tmp.dir() .. "/data" })
  end)

  after_each(function()
    node:close()
    wait.till(function()
      return node.closed
    end)
  end)

  it("has timing.commands as a table, and as a method", function()
    node:call("SET", "a", "1")
    node:call("SET", "a", "2")
    assert.equal("set", (next(node.timing.commands)))
    assert.equal(2, node.timing.commands.set.calls)
    assert.same(node.timing.commands, node.timing:commands())
  end)

  it("counts a call with timing:took(entry, started), and returns its duration if it was slow", function()
    local timing, entry = node.timing, { name = "own" }
    assert.is_nil(timing:took(entry, loop.time() + 60))
    local microseconds = timing:took(entry, loop.time() - 2)
    assert.is_true(microseconds >= 2e6 and microseconds < 1e9)
    assert.same({ 2, microseconds, 0 }, { timing.commands.own.calls, timing.commands.own.microseconds, #timing.log })
    timing:done({ name = "client" }, entry, "own", { "x" }, loop.time() - 2)
    assert.same({ 3, "client", { "OWN", "x" } }, { timing.commands.own.calls, timing.log[1].name, timing.log[1].words })
  end)

  it("touches watched keys without a database number", function()
    local watches = node.watches
    local token = watches:add "a"
    watches:touch "b"
    assert.is_true(watches:is_same("a", token, true))
    watches:touch "a"
    assert.is_false(watches:is_same("a", token, true))
    token = watches:add "c"
    watches:touch_all(true)
    assert.same({ false, true }, { watches:is_same("c", token, true), watches:is_same("c", token, false) })
    assert.is_function(node.gather)
  end)

  it("shows and cancels a copy in progress through node.save", function()
    local save, dir, code = node.save, tmp.dir() .. "/copy", nil
    save:start(dir, function(_, how)
      code = how
    end)
    assert.same({ true, true }, { save.starting, save:is_busy() })
    assert.is_number(save:estimate())
    local job
    local _ <close> = loop.before_sleep(function()
      if save.job then
        job = save.job
        job:cancel()
      end
    end)
    wait.till(function()
      return code
    end)
    assert.same({ "ECANCELED", dir, true, 0 }, { code, job.dir, job.ended, job.entries })
    assert.is_true(job.rows >= 0 and job.bytes >= 0 and job.index >= 0)
    save:close()
  end)
end)
