-- The end of a connection, against Python's sockets: every message that has arrived is delivered, in order, before
-- `on_end`. LUNODE_SEED selects the stories.

local certificate = require "spec.support.certificate"
local cleanup = require "lunode.test.cleanup"
local json = require "lunode.json"
local kit = require "spec.contract.kit"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local process = require "lunode.test.process"
local random = require "lunode.sim.random"
local resp = require "lunode.resp"
local task = require "lunode.task"
local tcp_client = require "lunode.tcp_client"
local tcp_server = require "lunode.tcp_server"
local tmp = require "lunode.test.tmp"

local SEED = tonumber(os.getenv "LUNODE_SEED") or 1
local STORIES = os.getenv "LUNODE_FULL" and 600 or 120
local GREETING, LARGE = "!", ("x"):rep(30000)

local function line(text) return text .. "\n" end
local function frame(text) return string.pack(">s4", text) end
local function bulk(text) return ("$%d\r\n%s\r\n"):format(#text, text) end

local FORMATS = {
  line = { decoder = "line", request = line, reply = line },
  length = { decoder = { length = 4 }, request = frame, reply = frame },
  msgpack = { decoder = "msgpack", request = msgpack.encode, reply = msgpack.encode },
  resp = { decoder = "resp", request = resp.command, reply = bulk },
  custom = { decoder = function(bytes, at) return bytes:match("^(%w*)\n()", at) end, request = line, reply = tostring },
}

local function draw(rng, file)
  local story = {
    file = file,
    side = rng:pick { "server", "client" },
    api = rng:pick { "callback", "handler", "batch", "stream" },
    format = rng:pick { "line", "length", "msgpack", "resp", "custom" },
    ending = rng:pick { "half-close", "close", "reset" },
    tls = rng:chance(0.5),
    queue_replies = rng:chance(0.5),
    high = rng:pick { 100, 1 << 16 },
    fragment = rng:pick { 61, 1460, 1 << 20 },
  }
  local run = { story = story, sent = {}, actions = {}, got = {}, replies = { GREETING } }
  local request, size, input = FORMATS[story.format].request, rng:pick { 1, 1, 8000 }, {}
  for i = 1, rng:pick { 1, 5, 60 } do
    run.sent[i] = i .. ("m"):rep(rng:integer(1, size))
    run.actions[i] = rng:pick { "echo", "echo", "large", "wait", "pause" }
    input[i] = request(run.sent[i])
  end
  if rng:chance(0.3) then
    table.insert(input, request("incomplete"):sub(1, -2))
  end
  tmp.write(file, table.concat(input))
  return run
end

local function handle(run, conn, message)
  local action = run.actions[#run.got + 1]
  if action == "wait" and run.story.api ~= "callback" then
    task.sleep(0.001)
  elseif action == "pause" and conn then
    conn:pause()
    loop.timer(0.001, function() conn:resume() end)
  end
  table.insert(run.got, message)
  local reply = action == "large" and LARGE or message
  table.insert(run.replies, FORMATS[run.story.format].reply(reply))
  return reply
end

local function add_callbacks(run, options)
  local function on_message(conn, message)
    return handle(run, conn, message)
  end
  local function on_batch(conn, messages)
    for i, message in ipairs(messages) do
      messages[i] = handle(run, conn, run.story.format == "resp" and message[1] or message)
    end
    return messages
  end
  local by_api = {
    callback = on_message, handler = task.handler(on_message), batch = task.handler(on_batch, { batch = 7 }),
  }
  options.on_message, options.queue_replies = by_api[run.story.api], run.story.queue_replies
  function options.on_connect(conn) conn:write(GREETING) end
  function options.on_hangup() end -- no time limit, however busy the machine is
  function options.on_end(conn)
    run.count_at_end = #run.got
    conn:close()
  end
  function options.on_close() run.is_closed = true end
  return options
end

local function use_stream(run, stream)
  stream:write(GREETING)
  for message in stream.receive, stream do
    stream:send(handle(run, nil, message))
  end
  stream:close()
  run.is_closed = true
end

local function options_of(run, tls)
  local story = run.story
  local options = { decoder = FORMATS[story.format].decoder, tls = story.tls and tls, high = story.high, low = 10 }
  if story.api ~= "stream" then
    return add_callbacks(run, options)
  end
  options.read_limit = story.high
  return options
end

local function listen(run, pem)
  local options = options_of(run, { cert = pem })
  local server
  if run.story.api == "stream" then
    server = assert(task.listen(kit.HOST, 0, options, function(stream) use_stream(run, stream) end))
  else
    server = assert(tcp_server.listen(kit.HOST, 0, options))
  end
  cleanup.add(function() server:close() end)
  run.story.port = select(2, server:sock())
end

local function connect(run, pem, port)
  local options = options_of(run, { ca = pem })
  options.connect_timeout = 600
  if run.story.api == "stream" then
    task.spawn(function() use_stream(run, assert(task.connect(kit.HOST, port, options))) end)
  else
    tcp_client.connect(kit.HOST, port, options)
  end
end

describe("a connection to an independent peer", function()
  it("delivers every message before its end", function()
    local dir, pem, rng = tmp.dir(), certificate.make "peer", random.new(SEED, "stories")
    local world, runs, stories = { loop = loop }, {}, {}
    for i = 1, STORIES do
      runs[i] = draw(rng, dir .. "/" .. i)
      stories[i] = runs[i].story
      if stories[i].side == "server" then
        listen(runs[i], pem)
      end
      runs[i].name = ("LUNODE_SEED=%d %s"):format(SEED, json.encode(stories[i]))
    end
    local peer = process.start {
      "python3", "spec/support/clients/tcp_peer.py", tmp.write(dir .. "/stories", json.encode(stories)), pem,
    }
    local port = kit.till(world, function() return tonumber(peer:stdout():match "^%d+\n") end, "the peer's port")
    for _, run in ipairs(runs) do
      if run.story.side == "client" then
        connect(run, pem, port)
      end
      kit.till(world, function() return run.is_closed and #run.got >= #run.sent end, "all messages of " .. run.name)
    end
    kit.till(world, function() return not peer:is_alive() end, "the peer's exit")
    assert.equal(0, peer:wait(), peer:stderr())
    kit.settle(world)
    for _, run in ipairs(runs) do
      assert.same(run.sent, run.got, run.name)
      if run.story.api ~= "stream" then
        assert.equal(run.story.ending ~= "reset" and #run.sent or nil, run.count_at_end, run.name)
      end
      if run.story.ending == "half-close" then
        assert.is_true(table.concat(run.replies) == tmp.read(run.story.file .. ".replies"), run.name)
      end
    end
  end)
end)
