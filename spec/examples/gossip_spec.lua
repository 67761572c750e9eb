-- gossip.lua among the examples: real processes, some of which are stopped or killed, and members that the spec plays.

local cleanup = require "lunode.test.cleanup"
local lunode = require "spec.support.lunode"
local msgpack = require "lunode.msgpack"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local udp = require "lunode.udp"
local wait = require "lunode.test.wait"

local GOSSIP = "examples/gossip.lua"

--- Starts a member; its process, and its port.
local function start(address, seed)
  local process = lunode.start {
    "run", GOSSIP, "--data", tmp.dir() .. "/data", "--listen", address or "127.0.0.1:0", seed and "--seed", seed,
  }
  return process, lunode.port_of(process)
end

describe("gossip.lua", function()
  local nodes -- by address: the process

  local function join(address, seed)
    local process, port = start(address, seed)
    address = "127.0.0.1:" .. port
    nodes[address] = process
    return address, process
  end

  --- What a process has said last of each address: its state, and its incarnation.
  local function view(process)
    local states, incarnations = {}, {}
    for state, address, incarnation in process:stdout():gmatch("(%a+) (%S+:%d+) (%d+)\n") do
      states[address], incarnations[address] = state, tonumber(incarnation)
    end
    return states, incarnations
  end

  local function describe_views()
    local text = {}
    for address, process in pairs(nodes) do
      text[#text + 1] = address .. ":\n" .. process:stdout() .. process:stderr()
    end
    return table.concat(text, "\n")
  end

  --- Waits until all (but that one) say this of the address.
  local function all_say(state, address, seconds)
    local in_time = pcall(wait.till, function()
      for own, process in pairs(nodes) do
        if own ~= address and view(process)[address] ~= state then
          return false
        end
      end
      return true
    end, seconds or 30)
    assert(in_time, ("not all say %s of %s:\n%s"):format(state, address, describe_views()))
  end

  local function all_know_all(seconds)
    for address in pairs(nodes) do
      all_say("alive", address, seconds)
    end
  end

  local function start_group(count)
    nodes = {}
    local first = join()
    local addresses = { first }
    for i = 2, count do
      addresses[i] = join(nil, addresses[i - 1]) -- any member is a seed
    end
    all_know_all()
    return addresses
  end

  after_each(function()
    for address, process in pairs(nodes) do
      assert.equal("", process:stderr(), address)
    end
  end)

  it("five find each other through any of them; of one that is killed all learn, and that it is back", function()
    local addresses = start_group(5)
    local victim = addresses[3]
    nodes[victim]:kill("KILL")
    nodes[victim]:wait(10)
    nodes[victim] = nil
    all_say("dead", victim)
    for _, process in pairs(nodes) do
      assert.is_truthy(process:stdout():find("dead " .. victim, 1, true))
    end

    join(victim, addresses[1]) -- it knows nothing of its earlier life, and objects to what is said of it
    all_know_all()
    local _, incarnations = view(nodes[addresses[5]])
    assert.is_true(incarnations[victim] > 0)

    join(nil, addresses[5])
    all_know_all()
  end)

  it("one that stands still is suspected, then held for dead, and objects when it goes on", function()
    local addresses = start_group(5)
    local victim = addresses[2]
    nodes[victim]:kill("STOP")
    all_say("dead", victim)
    local suspected = 0
    for _, process in pairs(nodes) do
      local out = process:stdout()
      suspected = suspected + (out:find("suspect " .. victim, 1, true) and 1 or 0)
    end
    assert.is_true(suspected > 0)
    nodes[victim]:kill("CONT")
    all_know_all()
    local _, incarnations = view(nodes[addresses[4]])
    assert.is_true(incarnations[victim] > 0)
  end)

  it("one that goes on in time is alive again", function()
    local addresses = start_group(3)
    local victim = addresses[3]
    nodes[victim]:kill("STOP")
    wait.till(function()
      return nodes[addresses[1]]:stdout():find("suspect " .. victim, 1, true)
    end, 30, "a suspicion")
    nodes[victim]:kill("CONT")
    all_know_all()
    local _, incarnations = view(nodes[addresses[1]])
    assert.is_true(incarnations[victim] > 0)
  end)

  it("waits for a seed that is not there yet", function()
    nodes = {}
    local seed = "127.0.0.1:" .. ports.free()
    local early = join(nil, seed)
    join(seed)
    all_know_all()
    assert.is_string(early)
  end)

  --- A member that this spec plays: it answers as `answer` has it, by kind of message, and keeps the messages.
  local function play(node_address, answer)
    local self = { got = {} }
    local socket = assert(udp.bind("127.0.0.1", 0, {
      on_message = function(_, data)
        local message = msgpack.decode(data)
        self.got[#self.got + 1] = message
        local kind, number, _, target = table.unpack(message, 1, 4)
        if answer[kind] then
          answer[kind](self, number, target)
        end
      end,
    }))
    cleanup.add(function()
      socket:close()
    end)
    self.address = ("%s:%d"):format(socket:sock())
    function self.send(data)
      assert(socket:send(data, node_address:match "^(.+):(%d+)$"))
    end
    function self.say(kind, number, updates, target)
      self.send(msgpack.encode { kind, number, updates or {}, target })
    end
    function self.count(kind)
      local count = 0
      for _, message in ipairs(self.got) do
        count = count + (message[1] == kind and 1 or 0)
      end
      return count
    end
    return self
  end

  local function ack(self, number)
    self.say("ack", number)
  end

  it("asks others to try before it suspects one that does not answer", function()
    local process, mute, helps
    local function says(state)
      return process:stdout():find(state .. " " .. mute.address, 1, true)
    end
    local tries = 0
    repeat -- an answer that a busy machine holds up for 70 ms counts as none
      tries, nodes, helps = tries + 1, {}, true
      local node
      node, process = join()
      mute = play(node, {})
      local helper = play(node, {
        ping = ack,
        ["ping-req"] = function(self, number, target)
          if helps and target == mute.address then
            ack(self, number)
          end
        end,
      })
      mute.say("sync", 0)
      helper.say("sync", 0)
      wait.till(function()
        return helper.count "ping-req" >= 5 or says "suspect"
      end, 20, "the requests for help")
    until not says "suspect" or tries == 5
    assert.is_truthy(says "alive")
    assert.is_nil(says "suspect", process:stdout())
    helps = false
    wait.till(function()
      return says "dead"
    end, 20, "the end of patience")
  end)

  it("tries on behalf of others, and tells them", function()
    local addresses = start_group(2)
    local asker = play(addresses[1], { ping = ack })
    asker.say("ping-req", 4711, {}, addresses[2])
    wait.till(function()
      for _, message in ipairs(asker.got) do
        if message[1] == "ack" and message[2] == 4711 then
          return true
        end
      end
    end, 20, "the answer")
  end)

  it("tells an update a number of times that grows with the logarithm of the group, few in each message", function()
    nodes = {}
    local node = join()
    local listener = play(node, { ping = ack })
    local updates = {}
    for i = 1, 30 do
      updates[i] = { play(node, { ping = ack }).address, "alive", 0 }
    end
    listener.say("ping", 1, updates)
    local times = {}
    wait.till(function()
      if listener.count "ack" < 60 then
        listener.say("ping", 1)
        return false
      end
      return true
    end, 20, "the answers")
    for _, message in ipairs(listener.got) do
      assert.is_true(#message[3] <= 8)
      for _, update in ipairs(message[3]) do
        local key = table.concat(update, " ")
        times[key] = (times[key] or 0) + 1
      end
    end
    local told = 0
    for key, count in pairs(times) do
      told = told + 1
      assert.is_true(count <= 18, key) -- 3 log2(33), rounded up
    end
    assert.is_true(told >= 30)
  end)

  it("is not impressed by what is no message of its own", function()
    nodes = {}
    local node, process = join()
    local stranger, member = play(node, {}), play(node, { ping = ack })
    local other = stranger.address
    for _, message in ipairs {
      1, "ping", {}, { "ping" }, { "nonsense", 1, {} }, { "ping", "x", {} }, { "ping", 1, 1 }, { "ping", 1, { 1 } },
      { "ping", 1, { { "no address", "alive", 1 } } }, { "ping", 1, { { "127.0.0.1:99999", "alive", 1 } } },
      { "ping", 1, { { other, "gone", 1 } } }, { "ping", 1, { { other, "dead", -1 } } },
      { "ping", 1, { { other, "alive", math.maxinteger } } },
    } do
      stranger.send(msgpack.encode(message))
    end
    for _, data in ipairs { "", "\x93", "\xc1 is nothing" } do
      stranger.send(data)
    end
    member.say("ping-req", 1, {}, other) -- only members are probed
    member.say("ping-req", 2)
    member.say("ping", 3)
    wait.till(function()
      return member.count "ack" > 0 and member.count "ping" > 0 and view(process)[member.address]
    end, 20, "an answer to the valid message")
    assert.same({}, stranger.got)
    assert.is_nil(view(process)[other])
  end)

  it("says what is wrong with its arguments", function()
    nodes = {}
    for word, wanted in pairs {
      here = { 2, "unexpected argument" }, ["--listen=127.0.0.1:70000"] = { 2, "give HOST:PORT" },
      ["--seed=there"] = { 1, "%-%-seed must be HOST:PORT" },
    } do
      local code, out, err = lunode.run { "run", GOSSIP, "--data", tmp.dir() .. "/data", "--listen=127.0.0.1:0", word }
      assert.same({ wanted[1], "" }, { code, out })
      assert.matches(wanted[2], err)
    end
  end)
end)
