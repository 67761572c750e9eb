-- A script's protocol in the simulator: transcripts, the page, `world:when`, `explore`, reloads and services.

local adder = require "spec.support.adder"
local html = require "lunode.sim.html"
local sim = require "lunode.sim"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local function add(_, request)
  return { sum = request.a + request.b }
end

-- The server never decodes a reply, so `mischief` runs only for the transcript.
local function serve(mischief, counts, tls)
  local protocol, loop = require "spec.support.adder", require "lunode.loop"
  local acts = {
    none = function() end,
    raise = function() error "bad" end,
    spin = function() while true do pcall(function() while true do end end) end end,
    act = function()
      print(math.random(), os.time())
      loop.timer(0, print)
    end,
  }
  assert(require("lunode.tcp_server").listen("0.0.0.0", 7000, { on_message = add, tls = tls, decoder = {
    frame = protocol.frame, encode = protocol.encode, decode = function(frame, state, is_request)
      counts.decoded = counts.decoded + 1
      if not is_request then acts[mischief]() end
      return protocol.decode(frame, state, is_request)
    end,
  } }))
end

-- The client declares nothing, and writes each request in two parts.
local function run(mischief, options)
  local world, counts = sim.new { trace = options.trace }, { decoded = 0 }
  world:node("server", serve, { mischief, counts, options.tls and { cert = "cert.pem", key = "key.pem" } })
  local stream = assert(world:call(task.connect, "server:7000", { tls = options.tls }))
  for i = 1, options.calls or 2 do
    local bytes = (">s2"):pack((">s1i4i4"):pack("add", i, 10))
    world:call(function()
      stream:write(bytes:sub(1, 5))
      task.sleep(0.01)
      stream:write(bytes:sub(6))
      assert(stream:read())
    end)
    if options.shows then world:trace() end
  end
  return world, counts.decoded
end

local function ask(address, request)
  local stream <close> = assert(task.connect(address, { decoder = adder }))
  stream:send(request)
  return (stream:receive())
end

describe("a protocol in the transcript", function()
  it("shows messages, also those that came in parts, and so does the page", function()
    local world = run("none", {})
    assert.matches("%(part of a message%).*add {a=1, b=10}.*added {sum=11}", world:trace())
    assert.matches("added {sum=12}", html.page(world), 1, true)
  end)

  it("skips a TLS handshake", function()
    assert.matches("add {a=1, b=10}.*added {sum=11}", run("none", { tls = true }):trace())
  end)

  for _, mischief in ipairs { "none", "raise", "spin", "act" } do
    it("does not change the run if decoding does this: " .. mischief, function()
      local world, count = run(mischief, { shows = true })
      assert.same({ run("none", {}):trace_hash(), 2 }, { world:trace_hash(), count })
      assert.matches("add {a=2, b=10}", world:trace())
      assert.equal(mischief == "raise" or mischief == "spin", world:trace():find "not decoded" ~= nil)
    end)
  end

  it("resumes at a whole message after it has dropped the start of a connection", function()
    local world = sim.new { trace = 10 }
    world:node("server", serve, { "none", { decoded = 0 } })
    world:call(function()
      local stream <close> = assert(task.connect("server:7000", { decoder = adder }))
      for i = 1, 600 do
        stream:send { type = "add", a = i, b = 0 }
        stream:receive()
      end
    end)
    assert.matches("added {sum=600}", world:trace())
  end)

  it("uses a client's declaration if the server has none", function()
    local world = sim.new()
    world:node("server", function()
      require("lunode.tcp_server").listen("0.0.0.0", 7000, { on_read = function(conn) conn:write "\0\4\0\0\0\7" end })
    end)
    world:call(ask, "server:7000", { type = "add", a = 3, b = 4 })
    assert.matches("add {a=3, b=4}.*added {sum=7}", world:trace())
  end)
end)

describe("the type of a message", function()
  it("is matched by world:when, also after another message of its segment", function()
    local world, seen = sim.new { trace = 0 }, nil
    world:node("server", serve, { "none", { decoded = 0 } })
    world:when({ kind = "send", message = "b" }, function(record) seen = record.message end)
    world:call(function()
      local stream <close> = assert(task.connect("server:7000", { decoder = adder }))
      stream:send { type = "a", a = 1, b = 1 }
      stream:send { type = "b", a = 2, b = 2 }
      stream:receive()
    end)
    assert.equal("a {a=1, b=1}; b {a=2, b=2}", seen)
  end)

  it("is what explore aims at", function()
    local function member(others)
      local protocol, conns = require "spec.support.adder", {}
      require("lunode.tcp_server").listen("0.0.0.0", 7000, { decoder = protocol, on_message = add })
      require("lunode.loop").timer(0.05, function()
        for i, other in ipairs(others) do
          if not (conns[i] and conns[i]:stats().state ~= "closed") then
            conns[i] = require("lunode.tcp_client").connect(other, 7000, { decoder = protocol, on_close = type })
          end
          conns[i]:send { type = "q", a = 1, b = 1 } -- too short to be guessed from the bytes
        end
      end, 0.05)
    end
    for seed = 1, 40 do
      local world = sim.new { seed = seed }
      world:node("a", member, { { "b", "c" } })
      world:node("b", member, { {} })
      world:node("c", member, { {} })
      world:explore { duration = 3 }
      world:run(4)
      for _, entry in ipairs(world.schedule) do
        if (entry.text or ""):find '"qe?d?"' then return end
      end
    end
    error "no fault has followed a message of the protocol"
  end)

  it("names the message of a client that has triggered a fault", function()
    for seed = 1, 40 do
      local world = sim.new { seed = seed }
      world:node("server", serve, { "none", { decoded = 0 } })
      world:explore { duration = 3 }
      world:call(function()
        for _ = 1, 30 do
          task.with_timeout(0.1, function()
            local stream <close> = task.connect("server:7000", { decoder = adder })
            if stream then
              stream:send { type = "q", a = 1, b = 1 }
            end
            task.sleep(1)
          end)
        end
      end)
      for _, entry in ipairs(world.schedule) do
        if (entry.text or ""):find 'receives "q"' then return end
      end
    end
    error "no fault has followed a request"
  end)
end)

describe("a protocol of a member", function()
  local function script(text)
    return tmp.write(tmp.dir() .. "/app.lua", text)
  end

  local NODE = [[
    local function frame(bytes, position) return bytes:match("^(.-)SEPARATOR()", position) end
    return require("lunode.node").define { name = "app", start = function(self)
      self:listen { on_message = function(_, message) return message end, decoder = {
        frame = frame,
        decode = function(text, state)
          state.count = (state.count or 0) + 1
          return { type = "VERSION", text = text, count = state.count }
        end,
        encode = function(m) return ("VERSION %s %s %d\n"):format(m.type, m.text, m.count) end,
      } }
    end }]]

  it("is replaced by a reload, which keeps the connections and their state", function()
    local world = sim.new()
    local cluster = world:cluster(script((NODE:gsub("%u%u+", { VERSION = "old", SEPARATOR = ";" }))), 1)
    world:run(1)
    local stream = assert(world:call(task.connect, "n1:7000"))
    local function say(text)
      stream:write(text)
      return (stream:read_line())
    end
    assert.equal("old old a 1", world:call(say, "a;"))
    assert.matches('old {count=1, text="a"}', world:trace(), 1, true)
    assert(cluster:reload(script((NODE:gsub("%u%u+", { VERSION = "new", SEPARATOR = "," })))))
    assert.equal("new new b 2", world:call(say, "b,"))
  end)

  it("serves a service, and reports a malformed message to `failure`", function()
    local world = sim.new()
    local path = script [[
      local pairs = pairs
      return require("lunode.service").define {
        name = "app", settings = { port = 7100 },
        write = { add = function(_, a, b) return a + b end },
        protocol = {
          port = "port",
          decoder = {
            frame = { length = 2 },
            decode = function(frame, _, is_request)
              for _ in pairs {} do end
              if not is_request then return { type = "sum", n = string.unpack(">i4", frame) } end
              local name, a, b = string.unpack(">s1i4i4", frame)
              return { type = name, a = a, b = b }
            end,
            encode = function(message) return string.pack(">i4", message.n) end,
          },
          request = function(client, m) client:call("add", { m.a, m.b }, function(n) return { n = n } end) end,
          failure = function(_, err) return { n = err.code == "EPROTO" and -1 or -2 } end,
        },
      }]]
    require("lunode.service").simulate(world, path, 1)
    world:run(2)
    assert.equal("\0\4\0\0\0\3\0\4\255\255\255\255", world:call(function()
      local stream <close> = assert(task.connect "n1:7100")
      stream:write((">s2"):pack((">s1i4i4"):pack("add", 1, 2)) .. "\0\1x")
      return stream:read_all()
    end))
    assert.matches("sum {n=3}", world:trace(), 1, true)
  end)
end)

it("a transcript shows a request that is one long string", function()
  local world, query = sim.new(), "INSERT INTO accounts VALUES ('ann', 'the value at the end')"
  local protocol = {
    frame = function(bytes, position) return bytes:sub(position), #bytes + 1 end,
    decode = function(frame) return { type = "query", sql = frame } end,
    encode = function(message) return message.sql end,
  }
  world:node("server", function()
    assert(require("lunode.tcp_server").listen("0.0.0.0", 7000, { decoder = protocol, on_message = function() end }))
  end)
  world:call(function()
    assert(task.connect "server:7000"):write(query)
    task.sleep(0.1)
  end)
  assert.matches(('query {sql="%s"}'):format(query), world:trace(), 1, true)
end)
