-- Deferred work on a real member: through kill -9, in metrics, at the console, and in `lunode dump` and `lunode check`.

local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local services = require "spec.support.services"
local stores = require "lunode.store"
local wait = require "lunode.test.wait"

local function run(...)
  local code, out, err = lunode.run { ... }
  return code, out .. err
end

describe("deferred work on a real member", function()
  it("survives kill -9, and shows in metrics, at the console, in a dump and in a check", function()
    local page = "127.0.0.1:" .. ports.free()
    local cluster = services.start("spec/service/deferring.lua", 1, "--http", page)
    local c <close> = service.connect(cluster.addresses, { timeout = 60 })
    local later = assert(c:schedule("k", 3600, "note", "later"))
    local effect = assert(c:queue("k", "slow", { timeout = 4000 }, 3600))
    cluster.kill(1)
    local failed = assert(c:schedule("k", 0, "fragile", "now"))
    wait.till(function()
      local metrics = http.get("http://" .. page .. "/metrics").body
      for _, name in ipairs {
        "scheduled_calls_total", "scheduled_calls_pending", "effect_attempts_total", "effects_running",
        "effects_pending", "failures",
      } do
        if not metrics:find("\nlunode_service_" .. name .. " 1\n", 1, true) then
          return false
        end
      end
      return true
    end, 60, "the metrics")
    assert.matches("EBROKEN: not repaired", select(2, run("attach", cluster.data(1), "-e", "failures()")), 1, true)

    local copy = cluster.dir .. "/copy"
    assert.equal(0, (run("backup", cluster.data(1), copy)))
    local code, out = run("check", copy)
    assert.equal(0, code, out)
    out = select(2, run("dump", copy))
    assert.matches('key "k" scheduled call ' .. later .. ': note { "k", "later" } due at ', out, 1, true)
    assert.matches('key "k" effect ' .. effect .. ': slow { "k", 3600 } due at ', out, 1, true)
    assert.matches("call " .. failed .. ': fragile [^\n]* failed at [%d.]+, last error "EBROKEN: not repaired"', out)
    assert.matches("index: " .. later .. " is called at ", out, 1, true)

    local store = assert(stores.open(copy, { for_node = true }))
    store:delete_range("a", "b")
    store:advance(store:applied() + 1)
    assert(store:commit(true))
    store:close()
    code, out = run("check", copy)
    assert.equal(1, code)
    assert.matches("the index row is missing, so this would never run: [^\n]*" .. later, out)
  end)
end)
