-- examples/contacts.lua, through its HTTP routes, in the simulator.

local service = require "lunode.service"

local SCRIPT, PASSWORD = "examples/contacts.lua", "correct horse"

-- Runs in a client's node. Tries the members in turn until one gives a final answer.
local function request(method, path, body, token)
  local http, json = require "lunode.http", require "lunode.json"
  for attempt = require("lunode.loop").random(1, 3), math.huge do
    local response = http.request(method, ("http://n%d:8080%s"):format(attempt % 3 + 1, path), {
      body = body and json.encode(body), headers = { Authorization = token and "Bearer " .. token }, timeout = 3,
    })
    if response and response.status ~= 503 then
      return response.status, json.decode(response.body)
    end
    require("lunode.task").sleep(0.3)
  end
end

local function enter(email)
  local status = request("POST", "/signup", { email = email, password = PASSWORD })
  assert(status == 200 or status == 409, status) -- an attempt without an answer may have succeeded
  return assert(select(2, request("POST", "/login", { email = email, password = PASSWORD })).token)
end

local function ages(token)
  local list, cursor = {}, nil
  repeat
    local _, page = request("GET", "/contacts?by=age&limit=3" .. (cursor and "&after=" .. cursor or ""), nil, token)
    for _, contact in ipairs(page.records) do
      list[#list + 1] = contact.age
    end
    cursor = page.cursor
  until not cursor
  return table.concat(list, " ")
end

describe(SCRIPT, function()
  sim_it("keeps each user's contacts unique and in order under faults", { seeds = 1, full = 100 }, function(world)
    service.simulate(world, SCRIPT)
    for offset, name in ipairs { "ann", "bo" } do
      world:spawn(function()
        local token = enter(name .. "@example.com")
        for _, age in ipairs { 100, 9, 20, 0, 70, 30, 10 } do
          local status = request("POST", "/contacts", { name = "x", email = age .. "@x", age = age + offset }, token)
          assert(status == 200 or status == 409, status)
          require("lunode.task").sleep(0.7)
        end
        assert.equal(offset == 1 and "1 10 11 21 31 71 101" or "2 11 12 22 32 72 102", ages(token))
      end)
    end
    world:explore { duration = 8, nodes = { "n1", "n2", "n3" } }
  end)

  sim_it("refuses wrong passwords, invalid input and other users' contacts", { seeds = 1 }, function(world)
    service.simulate(world, SCRIPT)
    world:call(function()
      local ann, bo = enter "ann@example.com", enter "bo@example.com"
      local _, contact = request("POST", "/contacts", { name = "Cy", email = "cy@x", age = 3, owner = "other" }, ann)
      assert.equal(409, (request("POST", "/signup", { email = "ann@example.com", password = "another one" })))
      assert.equal(401, (request("POST", "/login", { email = "ann@example.com", password = "another one" })))
      assert.equal(401, (request("POST", "/login", { email = "nobody@example.com", password = PASSWORD })))
      assert.equal(400, (request("POST", "/login", { password = PASSWORD })))
      assert.equal(400, (request("POST", "/signup", { email = "cy@x", password = ("x"):rep(5000) })))
      assert.equal(401, (request("GET", "/contacts", nil, "guess")))
      assert.equal(400, (request("GET", "/contacts?after=%3F", nil, ann)))
      assert.same({ 400, { error = "contacts.name is required" } },
        { request("POST", "/contacts", { email = "a@b" }, bo) })
      assert.equal(404, (request("DELETE", "/contacts/" .. contact.id, nil, bo)))
      assert.same({ "3", "" }, { ages(ann), ages(bo) })
      request("DELETE", "/contacts/" .. contact.id, nil, ann)
      assert.equal("", ages(ann))
    end)
  end)
end)
