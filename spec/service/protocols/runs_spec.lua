-- Consecutive calls of a connection are decoded and answered together. Both steps must agree with the general codec.

local kit = require "spec.service.kit"
local decoders = require "lunode.decoder"
local msgpack = require "lunode.msgpack"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local array, encode, null = msgpack.array, msgpack.encode, msgpack.null

-- The messages that a decoder finds in the bytes, encoded again; its error; and the length of its longest run.
local function decode(options, bytes, step)
  local decoder, found, longest = decoders.new(options), {}, 0
  for at = 1, #bytes, step do
    decoder:feed(bytes:sub(at, at + step - 1))
    repeat
      local kind, message, count = decoder:next()
      if not kind and message then
        return found, message, longest
      end
      for i = 1, kind and (count or 1) or 0 do
        local call = count and message[i]
        found[#found + 1] = encode(call and { 0, call.msgid, call.name, array(call.args) } or message)
      end
      longest = math.max(longest, kind and count or 0)
    until not kind
  end
  return found, nil, longest
end

local function compare(bytes, max_message, max_values)
  local longest
  for _, step in ipairs { 1, 7, #bytes } do
    local options = { decoder = "msgpack", max_message = max_message or 1 << 20, max_values = max_values }
    local expected, expected_err = decode(options, bytes, step)
    options.decoder = "lunode.calls"
    local found, err
    found, err, longest = decode(options, bytes, step)
    assert.same({ expected, expected_err }, { found, err })
  end
  return longest
end

describe("the decoder of consecutive calls", function()
  local PLAIN = encode { 0, 7, "add", { "key", -1, 1 << 40, "" } }

  it("yields the same messages as the msgpack decoder", function()
    for _, other in ipairs {
      { 0, 0xffffffff, "a", array {} }, { 0, 1 << 32, "a", { 1 } }, { 0, -1, "a", { 1 } }, { 0, 1.0, "a", { 1 } },
      { 0, true, "a", { 1 } }, { false, 1, "a", { 1 } }, { 1, 1, "a", { 1 } }, { 0, 1, 2, { 1 } }, { 0, 1, "a", "b" },
      { 0, 1, "a", { 1.5, true } }, { 0, 1, "a", { ("x"):rep(5000) } }, { 0, 1, "a", { msgpack.bin "x" } },
      { 0, 1, "a", { null } }, { 0, 1, "a", { { 1 } } }, { 0, 1, "a", { b = 1 } }, { 0, 1, "a", { 1 }, 2 },
      { 0, 1, "a", { msgpack.ext(1, "x") } }, { 0, 1, "$/a", { 1 } }, { 0, 1, "a", { 1, null, 2, null } },
      { 0, 1, "a", { { null }, { [1.5] = { "b" } } } }, { 0, 1, "a" }, { 2, "a", { 1 } }, 0,
      { 0, 1, "a", { ("x"):rep(15):byte(1, -1) } }, { 0, 1, "a", { ("x"):rep(16):byte(1, -1) } },
    } do
      assert.is_true(compare(PLAIN:rep(2) .. encode(other) .. encode { 1 } .. PLAIN) >= 2)
    end
    assert.equal(64, compare(PLAIN:rep(100)))
  end)

  it("agrees with it on corrupt input", function()
    for at = 1, #PLAIN do
      for _, byte in ipairs { "\0", "\x80", "\x9f", "\xbf", "\xc0", "\xc1", "\xcf", "\xdb", "\xdd" } do
        compare(PLAIN .. PLAIN:sub(1, at - 1) .. byte .. PLAIN:sub(at + 1) .. PLAIN)
      end
    end
  end)

  it("has the same limits", function()
    for depth = 29, 34 do
      compare(PLAIN .. "\x94\0\1\xa1a" .. ("\x91"):rep(depth) .. "\1" .. PLAIN)
    end
    assert.equal(0, compare(PLAIN:rep(2), #PLAIN - 1))
    assert.equal(0, compare(PLAIN:rep(2), nil, 8))
  end)
end)

describe("the decoder of consecutive commands", function()
  local function commands_in(name, bytes, step)
    local decoder, found = decoders.new { decoder = name, max_bulk = 20 }, {}
    for at = 1, #bytes, step do
      decoder:feed(bytes:sub(at, at + step - 1))
      repeat
        local message = { decoder:next() }
        if not message[1] and message[2] then
          return found, message[2]
        elseif type(message[2]) == "table" then
          for _, call in ipairs(message[2]) do
            if call.problem then
              return found, call.problem
            end
            found[#found + 1] = { call.name, table.unpack(call.args) }
          end
        elseif message[1] then
          found[#found + 1] = { table.unpack(message, 2) }
        end
      until not message[1]
    end
    return found
  end

  it("yields the same commands and errors as the resp decoder", function()
    local PLAIN = "*3\r\n$3\r\nadd\r\n$1\r\nk\r\n$0\r\n\r\n"
    for _, other in ipairs {
      "", "\r\n*0\r\n*-1\r\n", 'get "a b" c\r\nping\n', 'get "a\r\n', "*1\r\n$21\r\n", "*1\r\n:1\r\n", "*4097\r\n",
      "*4096\r\n" .. ("$1\r\na\r\n"):rep(4096), PLAIN:rep(150),
    } do
      local bytes = PLAIN:rep(2) .. other .. PLAIN .. PLAIN:sub(1, -5)
      for _, step in ipairs { 1, 40, #bytes } do
        local expected = { commands_in("resp", bytes, step) }
        assert.is_true(#expected[1] >= 2)
        assert.same(expected, { commands_in("lunode.commands", bytes, step) })
      end
    end
  end)
end)

describe("a pipeline of calls", function()
  local RESULTS = [[
    local results = { 0, -1 << 40, 0.1, 2.0, true, false, "", ("\xff"):rep(300), ("x"):rep(5000), { a = { 1 } }, {} }
    local function result(_, i)
      if i == 0 then
        return nil, "no", "ENO"
      end
      return results[i]
    end]]
  local results = load(RESULTS .. " return results")()
  local KINDS, CALLS = #results + 2, 600 -- with an error and nil; more than may run at a time

  -- Returns the responses to requests that are sent in one write.
  local function send(cluster, requests, count)
    return cluster:spawn(function()
      local responses, done = {}, require("lunode.task").event()
      local conn = require("lunode.tcp_client").connect(cluster.names[1], 7000, {
        decoder = "msgpack",
        on_message = function(_, message)
          responses[#responses + 1] = message
          if #responses == count then
            done:resolve()
          end
        end,
      })
      conn:write(table.concat(requests))
      done:wait()
      conn:close()
      return responses
    end)
  end

  local function read_all(stream)
    local text = ""
    for piece in function() return stream:read() end do
      text = text .. piece
    end
    return text
  end

  local function start(world)
    local script = kit.script("read = { get = result }, write = { put = result, zero = function() return 0 end }",
      RESULTS)
    local cluster = kit.start(world, script, { members = 1 })
    return cluster, cluster.members[cluster:settle()]
  end

  for _, name in ipairs { "get", "put" } do
    sim_it("gets each result of " .. name .. " in order, on its own connection", { seeds = 1 }, function(world)
      local cluster, member = start(world)
      local before, clients = member:metrics(), {}
      for client = 1, 2 do
        local requests = { encode { 2, name, { 1 } } }
        for i = 1, CALLS do
          requests[i + 1] = encode { 0, client * CALLS + i, name, { i % KINDS } }
        end
        clients[client] = send(cluster, requests, CALLS)
      end
      for client = 1, 2 do
        for i, response in ipairs(cluster:wait(clients[client])) do
          local expected = { 1, client * CALLS + i, i % KINDS == 0 and response[3] or null, results[i % KINDS], n = 4 }
          assert.equal(encode(array(expected)), encode(response))
          assert.equal(i % KINDS == 0, response[3] ~= null)
        end
      end
      local after, stats = member:metrics(), member.servers[1]:stats()
      assert.same({ 2 * CALLS + 2, 2 * (CALLS // KINDS), 0 },
        { after.calls - before.calls, after.calls_failed - before.calls_failed, after.calls_active })
      assert.same({ 2 * CALLS + 2, 0 }, { stats.calls, stats.active })
    end)
  end

  sim_it("of alternating reads and writes runs each as what it is", { seeds = 1 }, function(world)
    local cluster, requests = start(world), {}
    for i = 1, 20 do
      requests[i] = encode { 0, i, i % 2 == 0 and "get" or "put", { 1 } }
    end
    for _, response in ipairs(cluster:wait(send(cluster, requests, #requests))) do
      assert.same({ null, 0 }, { response[3], response[4] })
    end
  end)

  sim_it("keeps a copy of each table argument, for a call that runs again", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[write = { take = function(ctx, list)
      local item = table.remove(list)
      if item then
        ctx:wait("never", 0.1)
      end
      return "the arguments have changed"
    end }]], { members = 1 })
    cluster:settle()
    local requests = {}
    for i = 1, 4 do
      requests[i] = encode { 0, i, "take", { { "item" } } }
    end
    for _, response in ipairs(cluster:wait(send(cluster, requests, #requests))) do
      assert.same({ null, null }, { response[3], response[4] })
    end
  end)

  sim_it("gets each refusal of calls that have waited in the queue", { seeds = 1 }, function(world)
    local cluster, member = start(world)
    local requests = {}
    for i = 1, 2 * CALLS do
      requests[i] = encode { 0, i, i <= CALLS // 2 and "put" or "misspelt", { 1 } }
    end
    assert.equal(#requests, #cluster:wait(send(cluster, requests, #requests)))
    assert.equal(0, member.servers[1]:stats().active)
  end)

  sim_it("gets the replies to the commands before a protocol error", { seeds = 1, full = 20 }, function(world)
    local cluster = start(world)
    assert.equal(":0\r\n:0\r\n-ERR Protocol error: unbalanced quotes in request\r\n", cluster:run(function()
      local stream <close> = assert(require("lunode.task").connect(cluster.names[1], 6379))
      stream:write 'zero\r\nzero\r\nzero "\r\nzero\r\n'
      return read_all(stream)
    end))
  end)

  sim_it("gets an error in place of a result above the client's max_message", { seeds = 1 }, function(world)
    local cluster, reported = start(world), nil
    world:get(cluster.names[1]):require("lunode.loop").on_error(function(text)
      reported = text
    end)
    local small, large, err = cluster:run(function()
      local peer <close> = require("lunode.rpc").peer(cluster.addresses[1], { max_message = 1000 })
      assert(peer:call("get", { 1 }))
      return peer:call("get", { 8 }), peer:call("get", { 9 })
    end)
    assert.same({ results[8], nil, "EMSGSIZE" }, { small, large, err.code })
    assert.matches("the result cannot be sent", reported)
  end)

  local MIB = 'local MIB = ("x"):rep(1 << 20)' -- once, because `rep` copies byte by byte

  sim_it("is paused while its client does not read the responses", { seeds = 1 }, function(world)
    local script = kit.script("read = { get = function() return MIB end }", MIB)
    local cluster = kit.start(world, script, { members = 1 })
    local server = cluster.members[cluster:settle()].servers[1]
    cluster:spawn(function()
      local conn = require("lunode.tcp_client").connect(cluster.names[1], 7000, {})
      conn:pause()
      conn:write(encode({ 0, 1, "get", { 1 } }):rep(80))
    end)
    cluster:till("the pause", function()
      local connection = next(server.connections)
      return connection and connection.full and connection.paused
    end, 5)
  end)

  for _, case in ipairs {
    { 7000, "read", encode { 0, 1, "get", { 1 } } }, { 7000, "write", encode { 0, 1, "get", { 1 } } },
    { 6379, "read", "GET\r\n" }, { 6379, "write", "GET\r\n" },
  } do
    local port, kind, request = table.unpack(case)
    sim_it(("gets more large %s results than port %d queues"):format(kind, port), { seeds = 1 }, function(world)
      local script = kit.script(kind .. " = { get = function() return MIB end }", MIB)
      local cluster, received = kit.start(world, script, { members = 1 }), 0
      cluster:settle()
      cluster:spawn(function()
        local conn = require("lunode.tcp_client").connect(cluster.names[1], port, {
          on_read = function(_, data)
            received = received + #data
          end,
        })
        conn:write(request:rep(160))
      end)
      cluster:till("all results", function()
        return received > 160 << 20
      end, 30)
    end)
  end

  sim_it("of notifications runs to its end after the client has closed", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script [[
      write = { add = function(ctx) ctx.store:put("n", (ctx.store:get "n" or 0) + 1) end },
      read = { get = function(ctx) return ctx.store:get "n" end }]], { members = 1 })
    local name = cluster:settle()
    cluster:spawn(function()
      require("lunode.tcp_client").connect(name, 7000, {
        on_connect = function(conn)
          conn:write(encode({ 2, "add", array {} }):rep(CALLS))
          conn:close()
        end,
      })
    end)
    world:run(2)
    assert.equal(CALLS, cluster:call(name, "get"))
  end)
end)
