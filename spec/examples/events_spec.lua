-- examples/events.lua, in the simulator and with curl.

local compress = require "lunode.compress"
local json = require "lunode.json"
local jwt = require "lunode.jwt"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT, KEY = "examples/events.lua", ("k"):rep(32)
local EXP = 1 << 40
local ANN = jwt.sign({ sub = "ann", aud = "events", exp = EXP }, KEY)
local BO = jwt.sign({ sub = "bo", aud = "events", exp = EXP }, KEY)

-- Runs in a client's node. Tries the members in turn until one gives a final answer.
local function request(target, token, events)
  local headers = {
    Authorization = token and "Bearer " .. token, ["Content-Encoding"] = events and "gzip",
    ["Idempotency-Key"] = require("lunode.crypto").uuid(),
  }
  for attempt = require("lunode.loop").random(1, 3), math.huge do
    local response = require("lunode.http").request(events and "POST" or "GET",
      ("http://n%d:8080%s"):format(attempt % 3 + 1, target),
      { body = events and compress.gzip(json.encode(events)), headers = headers, timeout = 3 })
    if response and response.status ~= 503 then
      return response.status, json.decode(response.body)
    end
    require("lunode.task").sleep(0.3)
  end
end

local function start(world)
  return service.simulate(world, SCRIPT, 3, { settings = { key = KEY } })
end

describe(SCRIPT, function()
  sim_it("stores each event once and in order under faults", { seeds = 2, full = 100 }, function(world)
    start(world)
    world:spawn(function()
      for second = 20, 1, -1 do
        local time = ("2027-01-02T14:00:%02d+01:00"):format(second)
        assert.equal(200, (request("/events", ANN, { { time = time, n = second } })))
        require("lunode.task").sleep(0.4)
      end
      local _, events = request("/events?since=2027-01-02T13:00:03Z", ANN)
      assert.equal(18, #events)
      for i, event in ipairs(events) do
        assert.same({ i + 2, ("2027-01-02T13:00:%02d.000Z"):format(i + 2) }, { event.n, event.time })
      end
      assert.same({ 200, {} }, { request("/events", BO) })
    end)
    world:explore { duration = 8, nodes = { "n1", "n2", "n3" } }
  end)

  sim_it("serves nobody without a valid token", { seeds = 1 }, function(world)
    local addresses = start(world)
    world:call(function()
      local sign = require("lunode.jwt").sign
      local brief = sign({ sub = "ann", aud = "events", exp = require("lunode.loop").time() + 30 }, KEY)
      assert.equal(200, (request("/events", brief)))
      require("lunode.task").sleep(31)
      for _, token in ipairs {
        brief, sign({ sub = "ann", exp = EXP }, KEY), sign({ aud = "events", exp = EXP }, KEY),
        sign({ sub = "ann", aud = "events" }, KEY), ANN .. "A", false,
      } do
        for _, target in ipairs { "/events", "/none" } do
          assert.equal(401, (request(target, token or nil)))
        end
      end
      for _, events in ipairs { { { time = "2027-02-30T00:00:00Z" } }, { 5 }, { time = "now" } } do
        assert.equal(400, (request("/events", ANN, events)))
      end
      local client <close> = require("lunode.service").connect(addresses)
      assert.equal("ENOMETHOD", select(2, client:call("list", { "", "1970-01-01T00:00:00Z" })).code)
    end)
  end)

  it("takes gzip from curl", function()
    local dir, port = tmp.dir(), ports.free()
    local url = ("127.0.0.1:%d/events"):format(port)
    lunode.start { "run", SCRIPT, "--data", dir .. "/data", "--listen=127.0.0.1:0", "--port=" .. port,
      "--key-file", tmp.write(dir .. "/key", KEY .. "\n") }
    wait.till(function() return process.run { "curl", "-s", url } == 0 end, 60)
    local _, out = process.run { "sh", "-c", [[echo '[{"time": "2027-01-02T14:03:20+01:00"}]' | gzip |
      curl -s "$1" -H "$2" -H "Content-Encoding: gzip" --data-binary @- && curl -s --compressed "$1" -H "$2"]],
      "sh", url, "Authorization: Bearer " .. ANN }
    assert.matches('^{"added":1}%[{"id":"[%x-]+","time":"2027%-01%-02T13:03:20.000Z"}%]$', out)
  end)
end)
