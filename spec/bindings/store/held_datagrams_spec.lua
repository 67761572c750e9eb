-- A datagram leaves as soon as the writes before it are on disk, also if the event loop never runs again.

local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"
local udp = require "lunode.udp"
local wait = require "lunode.test.wait"

local PROGRAM = [[
local udp = require "lunode.udp"
local function main(db)
  local socket = assert(udp.bind("0.0.0.0", 0, {}))
  local function send(text) assert(socket:send(text, %q, %d)) end
  require("lunode.loop").timer(0.01, function()
    print(pcall(function() %s end))
    os.exit(2)
  end)
end
%s]]

local PLAIN, NODE = "a plain script", "a custom node"
local ENDINGS = {
  [PLAIN] = 'main(assert(require("lunode.store").open "data"))',
  [NODE] = 'return require("lunode.node").define { name = "test", start = function(self) main(self.store) end }',
}

-- Each host runs a program to its end, and returns the sorted texts of its datagrams.
local hosts = {}

function hosts.real(kind, body)
  local dir, texts, is_complete = tmp.dir(), {}, false
  local receiver <close> = assert(udp.bind("127.0.0.1", 0, { on_message = function(_, text)
    is_complete = text == ""
    texts[#texts + 1] = not is_complete and text or nil
  end }))
  local host, port = receiver:sock()
  tmp.write(dir .. "/program.lua", PROGRAM:format(host, port, body, ENDINGS[kind]))
  lunode.run(kind == PLAIN and { "run", "program.lua", cwd = dir }
    or { "run", "program.lua", "--data", "data", "--listen", "127.0.0.1:0", cwd = dir })
  assert(receiver:send("", host, port)) -- it arrives after the program's datagrams
  wait.till(function() return is_complete end)
  table.sort(texts)
  return table.concat(texts, " ")
end

function hosts.simulated(kind, body)
  local world, texts = sim.new(), {}
  local receiver = world:node("receiver", function()
    assert(require("lunode.udp").bind("0.0.0.0", 9000, { on_message = function(_, text) texts[#texts + 1] = text end }))
  end)
  local path = tmp.write(tmp.dir() .. "/program.lua", PROGRAM:format(receiver.address, 9000, body, ENDINGS[kind]))
  if kind == PLAIN then
    world:node("n1", path)
  else
    world:cluster(path, 1)
  end
  world:run_until(function() return world:get("n1").exit_code end, 10)
  world:kill "n1"
  world:run(0.1)
  table.sort(texts)
  return table.concat(texts, " ")
end

local CASES = {
  { "sends at a successful exit", "1", 'db:put("a", "1") send "1" os.exit(0)' },
  { "sends at a sync", "1 2", 'db:put("a", "1") send "1" db:sync() send "2" os.exit(1)' },
  { "drops at a failure only what waits for lost writes", "1",
    'db:put("a", "1") send "1" db:sync() db:put("b", "1") send "2" os.exit(1)' },
  { "sends at close", "1", 'db:put("a", "1") db:commit() send "1" db:close() os.exit(0)', only = PLAIN },
  { "waits for a second store", "",
    'require("lunode.store").open("other"):put("a", "1") db:put("a", "1") send "1" db:sync() os.exit(1)' },
  { "sends at a successful exit with a second store", "1",
    'require("lunode.store").open("other"):put("a", "1") db:put("a", "1") send "1" os.exit(0)' },
  { "frees the port of a closed socket at a sync", "1 2", [[
    local host, port = socket:sock()
    db:put("a", "1") send "1" db:sync() socket:close()
    socket = assert(udp.bind(host, port, {}))
    send "2" os.exit(0)]] },
}

for _, kind in ipairs { PLAIN, NODE } do
  for _, where in ipairs { "real", "simulated" } do
    describe(("the %s queue of datagrams of %s"):format(where, kind), function()
      for _, case in ipairs(CASES) do
        if (case.only or kind) == kind then
          it(case[1], function() assert.equal(case[2], hosts[where](kind, case[3])) end)
        end
      end
    end)
  end
end

describe("a simulated power cut during a sync", function()
  it("lets no datagram leave that has waited for it", function()
    local world, texts = sim.new(), {}
    local receiver = world:node("receiver", function()
      assert(require("lunode.udp").bind("0.0.0.0", 9000, { on_message = function(_, text) texts[1] = text end }))
    end)
    world:node("n1", function()
      local db, socket = assert(require("lunode.store").open "data"), require("lunode.udp").bind("0.0.0.0", 0, {})
      require("lunode.loop").timer(2, function() db:put("a", "1") socket:send("stored", receiver.address, 9000) end)
    end)
    world:run(1)
    world:fault { kind = "disk_stall", nodes = { "n1" }, duration = 3 }
    world:run(2)
    world:crash "n1"
    world:run(5)
    assert.same({}, texts)
  end)
end)
