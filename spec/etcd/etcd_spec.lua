-- Clients of an etcd of three members, while everything fails.

local etcd = require "lunode.etcd"

-- Adds to a number by transactions. Those that may have been done are counted, also the one in which it was killed.
local function count(endpoints, seen)
  local client = require("lunode.etcd").connect { endpoints = endpoints, timeout = 3 }
  local task = require "lunode.task"
  task.spawn(function()
    while not seen.enough do
      local err, row = client:get "number"
      if not err then
        local result
        seen.maybe = seen.maybe + 1
        err, result = client:txn {
          compare = { { key = "number", mod_revision = row and row.mod_revision or 0 } },
          success = { { put = "number", value = tostring((row and row.value or 0) + 1) } },
        }
        seen.done = seen.done + (result and result.succeeded and 1 or 0)
        seen.maybe = seen.maybe - ((result or err.definite) and 1 or 0)
      end
      task.sleep(0.2)
    end
    client:close()
  end)
end

-- Keeps a copy of all keys.
local function mirror(endpoints, seen)
  local client = require("lunode.etcd").connect { endpoints = endpoints }
  local last = 0
  seen.copy = {}
  client:watch("", {
    on_reset = function(rows, revision)
      assert(revision >= last, "what it reads anew is older than what it knows")
      seen.copy, last = {}, revision
      for _, row in ipairs(rows) do seen.copy[row.key] = row.value end
    end,
    on_events = function(events)
      for _, event in ipairs(events) do
        assert(event.mod_revision >= last, "an event comes twice, or too late")
        last = event.mod_revision
        seen.copy[event.key] = event.value
      end
    end,
  })
end

-- Takes a lock whenever nobody has it, and acts as long as its lease lasts.
local function lock(endpoints, seen)
  local client, loop = require("lunode.etcd").connect { endpoints = endpoints }, require "lunode.loop"
  local lease, fence
  local function take()
    fence = nil
    lease = client:lease(3, { on_lost = take })
  end
  local function try()
    local mine = lease
    client:txn({
      compare = { { key = "lock", absent = true } }, success = { { put = "lock", value = "taken", lease = mine } },
      failure = { { get = "lock" } },
    }, function(_, result)
      local taken = result and not result.succeeded and result.responses[1]
      if mine ~= lease or not result then return end
      if result.succeeded then
        fence = result.revision
      elseif taken and taken.lease == mine.id then -- by an attempt whose answer was lost
        fence = taken.mod_revision
      end
    end)
  end
  take()
  loop.timer(0.2, function()
    if fence and lease:left() > 0 then
      assert(fence >= seen.fence, "two have the lock at the same time")
      seen.fence, seen.acts = fence, seen.acts + 1
    elseif not fence and lease:left() > 0 then
      try()
    end
  end, 0.2)
end

sim_it("clients of etcd lose no write, no event and no lock, whatever fails", { seeds = 2, full = 80 }, function(world)
  local server = etcd.simulate(world, "etcd", { compaction = 3 })
  local seen = { done = 0, maybe = 0, fence = 0, acts = 0, copy = {}, enough = false }
  world:node("counter", count, { server.endpoints, seen })
  world:node("other", count, { server.endpoints, seen })
  world:node("mirror", mirror, { server.endpoints, seen })
  world:node("a", lock, { server.endpoints, seen })
  world:node("b", lock, { server.endpoints, seen })
  world:swarm { duration = 20, intensity = 6 }
  world:run(20)
  local done, acts = seen.done, seen.acts
  assert(world:run_until(function() return seen.done > done + 3 and seen.acts > acts + 3 end, 30), "it goes on")
  seen.enough = true
  assert(world:run_until(function() return seen.copy.number == server:get "number" end, 60), "the copy stays behind")
  world:run(10) -- nothing is under way any more
  local number = server:get "number"
  assert(seen.copy.number == number, "the copy is another one")
  assert(tonumber(number) >= seen.done and tonumber(number) <= seen.done + seen.maybe, "a write was lost, or doubled")
end)

-- A server that answers every request in one way. No package has etcd 3.6, whose errors have another form.
local function serve(answer, status, seen)
  local routes = {}
  for _, path in ipairs { "kv/put", "kv/range", "lease/grant", "watch" } do
    routes["POST /v3/" .. path] = function()
      seen.requests = seen.requests + 1
      return answer, status
    end
  end
  assert(require("lunode.http").listen("0.0.0.0:2379", routes))
end

local function try_everything(seen)
  local client = require("lunode.etcd").connect { endpoints = "http://etcd:2379", timeout = 0.5 }
  local function take()
    client:lease(5, { on_lost = take })
  end
  take()
  client:put("a", "1", nil, function(err) seen.put = err end)
  client:get("a", function(err) seen.get = err end)
  client:watch("a", {
    from_revision = 1, on_reset = error, on_events = error, on_error = function(err) seen.watch = err end,
  })
end

describe("a client of etcd", function()
  local DENIED = "etcdserver: permission denied"
  for _, case in ipairs {
    { "3.4's error", { error = DENIED, message = DENIED, code = 7 }, 403, "EACCES" },
    { "3.4's stream error", { error = { message = DENIED, grpc_code = 7 } }, 200, "EACCES" },
    { "3.6's error", { message = DENIED, code = 7 }, 403, "EACCES" },
    { "3.6's stream error", { error = { message = DENIED, code = 7 } }, 200, "EACCES" },
    { "a proxy's JSON", { status = "maintenance" }, 200, "EPROTO" },
  } do
    sim_it(("reports %s, and backs off"):format(case[1]), { seeds = 1 }, function(world)
      local seen = { requests = 0 }
      world:node("etcd", serve, { case[2], case[3], seen })
      world:node("client", try_everything, { seen })
      world:run(10)
      assert.same({ case[4], case[4], case[4] }, { seen.put.code, seen.get.code, seen.watch.code })
      assert.is_true(seen.requests < 60, seen.requests .. " requests")
    end)
  end

  sim_it("does not call a write over the quota definite, and does not retry", { seeds = 1 }, function(world)
    local seen = { requests = 0 }
    world:node("etcd", serve, { { message = "etcdserver: mvcc: database space exceeded", code = 8 }, 429, seen })
    world:node("client", try_everything, { seen })
    world:run(1)
    assert.same({ "ENOSPC", false }, { seen.put.code, seen.put.definite })
    assert.matches("^etcdserver: mvcc", seen.get.message)
  end)

  sim_it("reports a watch that etcd refuses", { seeds = 1 }, function(world)
    local seen, reason = { requests = 0 }, "rpc error: code = PermissionDenied desc = " .. DENIED
    world:node("etcd", serve, { { result = { created = true, canceled = true, cancel_reason = reason } }, 200, seen })
    world:node("client", try_everything, { seen })
    world:run(1)
    assert.equal("EACCES", seen.watch.code)
    assert.matches("^etcdserver: permission denied: grant", seen.watch.message)
  end)

  sim_it("leaves a frozen member within seconds, in watches and in writes", { seeds = 1 }, function(world)
    local server, seen = etcd.simulate(world, "etcd"), {}
    world:node("mirror", mirror, { server.endpoints, seen })
    world:node("writer", function(endpoints, told)
      local client, task = require("lunode.etcd").connect { endpoints = endpoints }, require "lunode.task"
      task.spawn(function()
        while true do
          client:put("frozen", told.frozen or "")
          task.sleep(0.5)
        end
      end)
    end, { server.endpoints, seen })
    for _ = 1, 2 do -- the clients move on in this order, so their members freeze
      for _, name in ipairs { "etcd1", "etcd2", "etcd3" } do
        world:run(1)
        world:fault { kind = "pause", nodes = { name }, duration = 10 }
        seen.frozen = name
        world:run(9.9)
        assert.equal(name, seen.copy.frozen)
      end
    end
  end)
end)

describe("etcd.connect with tls", function()
  sim_it("uses the plain endpoints of a mixed list, for calls and for watches", { seeds = 1 }, function(world)
    local server, seen = etcd.simulate(world, "etcd"), {}
    world:node("client", function(endpoints, told)
      local client = require("lunode.etcd").connect {
        endpoints = { "https://127.0.0.1:1", table.unpack(endpoints) }, tls = { verify = false },
      }
      client:watch("", {
        on_reset = function() client:put("key", "value") end,
        on_events = function(events) told.value = events[1].value end,
      })
    end, { server.endpoints, seen })
    assert(world:run_until(function() return seen.value == "value" end, 60))
  end)

  it("is refused if no endpoint has https", function()
    assert.error_matches(function()
      etcd.connect { endpoints = { "http://127.0.0.1:1" }, tls = { verify = false } }
    end, "etcd.connect: the option tls needs an endpoint with https")
  end)
end)
