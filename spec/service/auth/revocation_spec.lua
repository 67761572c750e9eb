-- Requests that last, while their user changes: on every protocol, at the leader, at a follower and in another group.

local kit = require "spec.service.kit"
local mailbox = require "spec.support.mailbox"
local sim = require "lunode.sim"

local BASIC = { Authorization = "Basic " .. require("lunode.base64").encode "ann:secret" }

-- Each runs in a task of a client's node, and returns the code of the error that ends it, or its result.
local function requests(modules, host, key)
  local http, json = modules "lunode.http", modules "lunode.json"
  local function connect()
    return modules("lunode.service").connect({ host .. ":7000" }, { user = "ann", password = "secret", timeout = 60 })
  end
  local function call(name, row)
    return function()
      local peer <close> = modules("lunode.rpc").peer(host .. ":7000")
      assert(peer:call("service.auth", { "secret", "ann" }))
      local result, err = peer:call(name, { key, row, 100 }, { timeout = 200 })
      return err and err.code or result
    end
  end
  local function events(query, headers)
    local url, text = "http://" .. host .. "/service.watch", ""
    for piece in assert(http.get(url, { query = query, headers = headers, stream = true })):chunks() do
      text = text .. piece
    end
    return text:match '"value":"(%a+)' or text:match '"code":"(%u+)'
  end
  local query = { prefix = "box/", key = key ~= "k" and key or nil }
  return {
    call("take", "box/"), call("peek", "box/a"),
    function()
      local result, err = connect():take(key, "box/", 100)
      return err and err.code or result
    end,
    function()
      local body = json.decode(http.request("POST", "http://" .. host .. "/take", {
        body = { key, "box/", 100 }, headers = BASIC, timeout = 200,
      }).body)
      return body.code or body
    end,
    function()
      local stream = assert(modules("lunode.task").connect(host, 6379))
      stream:write(("AUTH ann secret\r\ntake %s box/ 100\r\n"):format(key))
      stream:read_until "\r\n"
      local code = stream:read_until "\r\n":match "%u+"
      return ({ NOPERM = "EPERM", WRONGPASS = "EAUTH" })[code] or code
    end,
    function()
      local watch = assert(connect():watch("box/", { key = query.key }))
      watch:next()
      return (select(2, watch:next()) or {}).code or "delivered"
    end,
    function() return events(query, BASIC) end,
    function()
      local issued = http.get("http://" .. host .. "/service.watch_token", { query = query, headers = BASIC })
      return events { prefix = "box/", key = query.key, token = json.decode(issued.body).token }
    end,
  }
end

local CHANGES = {
  { "EPERM", "SETUSER", "ann", "resetkeys", "~other" }, { "EPERM", "SETUSER", "ann", "-@all" },
  { "EAUTH", "SETUSER", "ann", "resetpass", ">new" }, { "EAUTH", "SETUSER", "ann", "off" },
  { "EAUTH", "DELUSER", "ann" },
}

local function check(cluster, leader, key)
  local world = cluster.world
  for round, change in ipairs(CHANGES) do
    assert(cluster:call(leader, "service.acl", "SETUSER", "ann", "reset", "on", ">secret", "~*", "+@all"))
    world:run(1)
    local outcomes, count = {}, 0
    for _, host in ipairs(cluster.names) do
      world:node(("%s-client%d"):format(host, round), function()
        for i, request in ipairs(requests(require, host, key)) do
          count, outcomes[host .. " " .. i] = count + 1, "waiting"
          require("lunode.task").spawn(function()
            outcomes[host .. " " .. i] = request()
          end)
        end
      end)
    end
    world:run(1)
    assert(cluster:call(leader, "service.acl", "SETUSER", "ann", ">another"))
    world:run(1)
    for which, outcome in pairs(outcomes) do
      assert.equal("waiting", outcome, which)
    end
    cluster:run(function(client) -- the row follows at once, before every member knows of the change
      assert(client:call("service.acl", { table.unpack(change, 2) }))
      client:put(key, "box/a", "private")
    end, { leader .. ":7000" })
    world:run(1)
    assert.equal(8 * #cluster.names, count)
    for which, outcome in pairs(outcomes) do
      assert.equal(change[1], outcome, which .. " after " .. table.concat(change, " ", 2))
    end
    assert.equal("private", cluster:call(leader, "take", key, "box/", 0))
  end
end

describe("a wait or a watch whose user changes", function()
  it("ends on the leader and on the followers, unless it is still permitted", function()
    local cluster = kit.start(sim.new { seed = 1 }, mailbox.SCRIPT, { members = 3 })
    check(cluster, cluster:settle(), "k")
  end)

  it("ends in a group that does not own its key", function()
    local cluster = kit.start(sim.new { seed = 1 }, mailbox.sharded_script(), { members = { g1 = 1, g2 = 2 } })
    cluster.groups:order("add-group", "g1")
    cluster:run(function(client) return client:put("key", "started", true) end)
    cluster.groups:order("add-group", "g2")
    cluster:wait_for_moves()
    cluster:move("key", "g1")
    cluster:wait_for_moves()
    local owner, other = table.unpack(cluster.names)
    check(cluster, owner, "key")

    -- Groups with ACL files of their own change their users separately.
    assert(cluster:call(owner, "service.acl", "SETUSER", "ann", "on", ">secret", "~*", "+@all"))
    cluster.world:run(1)
    local waiting = cluster:spawn(function()
      local ann = require("lunode.rpc").peer(other .. ":7000")
      ann:call("service.auth", { "secret", "ann" })
      return select(2, ann:call("take", { "key", "box/", 100 }, { timeout = 200 })).code
    end)
    cluster.world:run(1)
    cluster:inside(other, function(member)
      member:change_users { n = 2, "delete", "ann" }
    end)
    assert.equal("EAUTH", cluster:wait(waiting, 2))
    cluster:call(owner, "put", "key", "box/a", "private")
    assert.equal("private", cluster:call(owner, "take", "key", "box/", 0))
  end)
end)
