-- What the report of a violated history follows through the messages.

local histories = require "lunode.sim.history"
local msgpack = require "lunode.msgpack"
local sim = require "lunode.sim"
local sim_kit = require "spec.sim.kit"
local tmp = require "lunode.test.tmp"
local trail = require "lunode.sim.report.trail"

local function cluster_of(world, members, start)
  local script = ('return require("lunode.node").define { name = "t", start = function(self) %s end }'):format(start)
  return world:cluster(tmp.write(tmp.dir() .. "/node.lua", script), members)
end

local function trail_of(model, members, start)
  local world = sim.new()
  local workload = cluster_of(world, members, start):workload(model)
  world:run(0.5)
  assert.error_matches(function() workload:check() end, "violated")
  return assert(trail.text(world))
end

-- A write of `value` is lost. In between, a sends each of `datagrams` to b.
local function lost_write(value, datagrams)
  local world = sim.new()
  local history = histories.new { world = world }
  world:node("b", function() require("lunode.udp").bind("0.0.0.0", 53, { on_message = function() end }) end)
  world:run(0.01)
  history:ok(history:invoke("ann", "write", "key", value))
  world:node("a", function()
    local socket = require("lunode.udp").bind("0.0.0.0", 53, { on_message = function() end })
    for i, datagram in ipairs(datagrams) do -- far enough apart to arrive in order
      require("lunode.loop").timer(i * 0.005, function() socket:send(datagram, world:get("b").address, 53) end)
    end
  end).is_client = true -- so that its messages are not shown for being rare
  world:run(1)
  history:ok(history:invoke("ann", "read", "key"), nil)
  assert.is_nil((history:check "register"))
  return world
end

describe("the trail", function()
  it("of a stale read has the requests with their replies, the rare messages and the faults", function()
    local world = sim.new()
    cluster_of(world, 2, [[
      self.peers:serve {
        fill = function(_, key) return { self.store:get(key) } end,
        forget = function() require("lunode.task").sleep(0.1) return "done" end,
      }
      self:serve {
        write = function(_, key, value) self.store:put(key, value) return true end,
        read = function(_, key)
          self.state[key] = self.state[key] or self.peers:call("n1", "fill", { key })[1]
          self.peers:call("n1", "forget", {})
          return self.state[key]
        end,
      }]])
    local history = histories.new { world = world }
    local function call(member, name, key, value)
      world:node("c" .. #world.nodes, function()
        require("lunode.task").spawn(function()
          local peer <close> = require("lunode.rpc").peer(member .. ":7000")
          history:attempt("ann", name, key, { value }, function() return peer:call(name, { key, value }) end)
        end)
      end).is_client = true
      world:run(1)
    end
    world:run(1)
    call("n1", "write", "key", "old")
    call("n1", "write", "other", "unrelated")
    call("n2", "read", "key")
    world:kill "n1"
    world:restart "n1"
    world:run(3)
    call("n1", "write", "key", "new")
    call("n2", "read", "key")
    assert.is_nil((history:check "register"))
    local text = assert(trail.text(world))
    assert.matches('^the events that carried "new" or "old", those of the key "key", and the faults', text)
    assert.matches('fill "key"  %(reply = {"old"}%)\n[^\n]*forget  %(reply at [%d.]+ = "done"%)\n', text)
    assert.matches('fill.*n1 +kill.*write "key" "new"', text)
    assert.not_matches("unrelated", text)
    assert.not_matches("ping", text)
  end)

  it("follows a transaction's lost append, and its key", function()
    local text = trail_of("serializable", 1, [[self:serve { transaction = function(_, steps)
      local is_lost = #steps == 1 and steps[1][1] == "append" and not self.state.lost
      self.state.lost = self.state.lost or is_lost
      local results = {}
      for i, step in ipairs(steps) do
        local list = self.store:get(step[2]) or {}
        results[i] = step[1] == "read" and list
        if step[1] == "append" and not is_lost then list[#list + 1] = step[3] self.store:put(step[2], list) end
      end
      return results
    end }]])
    local value, key = text:match '^the events that carried (".-"), those of the key (".-")'
    assert.matches(('transaction {{"append", %s, %s}}'):format(key, value), text, 1, true)
  end)

  it("leaves out the reads that only wait for the members to converge", function()
    local text = trail_of("eventual_set", 2, [[self:serve {
      add = function(_, key, item) self.state[key] = { item, table.unpack(self.state[key] or {}) } return true end,
      read = function(_, key) return self.state[key] or {} end,
    }]])
    local late = 0
    for time in text:gmatch "\n +(%d+%.%d+) " do
      late = late + (tonumber(time) > 5 and 1 or 0)
    end
    assert.is_true(late <= 12, text)
  end)

  it("follows a number", function()
    local text = trail_of("unique_ids", 2, [[self:serve { generate = function()
      self.state.id = (self.state.id or 0) + 1
      return self.state.id
    end }]])
    assert.matches("^the events that carried 1,.*<%- n1 [^\n]* = 1\n", text)
    assert.matches("<%- n2 [^\n]* = 1\n", text)
    assert.not_matches("lunode=1", text)
    assert.not_matches("= 2", text)
  end)

  it("finds a string in any bytes, but not as the start of a longer number", function()
    local text = trail.text(lost_write("v1", { "SET=v1;", "SET=v12;" }))
    assert.matches("SET=v1;", text)
    assert.not_matches("v12", text)
  end)

  it("finds a long string by its beginning, also if the report cuts it between two digits", function()
    local uuid = "123e4567-e89b-12d3-a456-426614174000"
    assert.matches("SET=123e", trail.text(lost_write(uuid, { "SET=" .. uuid })))
  end)

  it("finds a single letter only as a whole string", function()
    local text = trail.text(lost_write("x", { msgpack.encode { "store", "x" }, msgpack.encode { "store", "box" } }))
    assert.matches('store "x"', text)
    assert.not_matches("box", text)
  end)

  it("finds a number only as a whole, and with its key", function()
    local datagrams = { msgpack.encode { "store", "key", 5 }, msgpack.encode { "store", "other", 5 } }
    assert.not_matches("other", trail.text(lost_write(5, datagrams)))
    datagrams = {}
    for i, number in ipairs { 15, 51, -5, 0.5, 5.5 } do
      datagrams[i] = msgpack.encode { "store", "key", number }
    end
    for i = 1, 150 do -- the trail leaves out the middle of the key's messages, unless they have the value
      table.insert(datagrams, i % 3 == 0 and 1 or #datagrams + 1, msgpack.encode { "fetch", "key", "by " .. i .. "x" })
    end
    assert.not_matches("store", trail.text(lost_write(5, datagrams)))
  end)

  it("counts the messages that it leaves out, which the trace page has", function()
    local datagrams = { "unrelated" }
    for i = 1, 100 do
      datagrams[i + 1] = "SET=lost " .. i
    end
    local world = lost_write("lost", datagrams)
    local text, included = trail.text(world), 0
    assert.equal(100, select(2, text:gsub("SET=lost", "")) + text:match "\n    … (%d+) more\n")
    local includes = trail.filter(world, world:records())
    for _, record in ipairs(world:records()) do
      included = included + (record.data and includes(record) and 1 or 0)
    end
    assert.equal(200, included) -- both ends of each message
  end)

  it("says which messages were slow, unanswered or lost", function()
    local world = sim.new()
    local history = histories.new { world = world }
    cluster_of(world, 2, [[
      local function answer() end
      self.peers:serve { hang = function() require("lunode.task").sleep(60) end, copy = answer, delayed = answer }
      self:serve { tell = function(_, method) self.peers:call("n2", method, { "lost" }) end }]])
    local function tell(method)
      world:node("c" .. #world.nodes, function()
        require("lunode.task").spawn(function() require("lunode.rpc").peer("n1:7000"):call("tell", { method }) end)
      end).is_client = true
      world:run(0.2)
    end
    world:run(1)
    history:ok(history:invoke("ann", "write", "key", "lost"))
    tell "hang"
    local fault = world:partition { one_way = { "n1", "n2" } }
    tell "delayed"
    fault:stop()
    world:run(1)
    world:partition { one_way = { "n2", "n1" } }
    tell "copy"
    world:partition { one_way = { "n1", "n2" } }
    tell "dropped"
    history:ok(history:invoke("ann", "read", "key"), nil)
    assert.is_nil((history:check "register"))
    local text = trail.text(world)
    assert.matches('hang "lost"  %(no reply%)', text)
    assert.matches('delayed "lost"  %(sent at [%d.]+, reply = null%)', text)
    assert.matches('copy "lost"  %(reply = null, which has not arrived%)', text)
    assert.matches('dropped "lost"  %(has not arrived%)', text)
  end)

  it("has a value for each anomaly of transactions", function()
    local append, read = { { "append", "x", "lost" } }, { { "read", "x" } }
    for _, case in ipairs {
      { "ok", {} }, { "ok", { "lost", "lost" } }, { "fail", { "lost" } }, { "ok", { "lost" }, "phantom" },
    } do
      local world = sim.new()
      local history = histories.new { world = world }
      history[case[1]](history, history:invoke("ann", "transaction", nil, case[3] and read or append), { {} })
      history:ok(history:invoke("bob", "transaction", nil, read), { case[2] })
      assert.is_nil((history:check_transactions()))
      assert.matches('^the events that carried "lost"', trail.text(world))
    end
  end)
end)

describe("a violation", function()
  it("names a state that the completed operations have left, if a wrong result stops the search early", function()
    local history = histories.new()
    history:ok(history:invoke("ann", "read", "k"), {})
    history:ok(history:invoke("ann", "append", "k", "x"))
    history:unknown(history:invoke("bob", "append", "k", "y"))
    history:ok(history:invoke("ann", "append", "k", "z"))
    history:ok(history:invoke("ann", "read", "k"), { "z" })
    assert.matches('have left {"x", "z"}%..*It leaves {"x", "z"}', (select(2, history:check "list")))
  end)
end)

describe("a workload", function()
  it("warns of the classes of transactions that never succeed", function()
    local world = sim.new()
    local workload = cluster_of(world, 1, [[self:serve { transaction = function(_, steps)
      local results, written = {}, nil
      for _, step in ipairs(steps) do
        if step[1] == "append" and (written or step[2]) ~= step[2] then return nil, "conflict" end
        written = step[1] == "append" and step[2] or written
      end
      for i, step in ipairs(steps) do
        local list = self.store:get(step[2]) or {}
        results[i] = step[1] == "read" and list
        if step[1] == "append" then list[#list + 1] = step[3] self.store:put(step[2], list) end
      end
      return results
    end }]]):workload "serializable"
    world:run(0.5)
    workload:check()
    local warning = "no transaction that writes %s succeeded, so that class is untested"
    assert.is_false(sim_kit.goals(world)[warning:format "several keys"])
    assert.is_true(sim_kit.goals(world)[warning:format "one key and reads another"])
  end)
end)
