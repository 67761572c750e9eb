-- Records the logs that replay_spec.lua replays. Run it after you change cases.lua or add a release:
--
--   lunode test --timeout 1200 spec/formats/replay/record.lua
--
-- The releases take turns on one data directory, and each runs the cases. The first run builds them under build/.
-- An archive has `data`, with the store from before the first case and the whole log, and `steps`, with the replies
-- and the changed rows of each line. This checkout's code only sends the commands.

local cases = require "spec.formats.replay.cases"
local data = require "spec.support.data"
local fixed = require "spec.support.commands_fixed"
local lunode = require "spec.support.lunode"
local msgpack = require "lunode.msgpack"
local ports = require "lunode.test.ports"
local redis = require "spec.support.redis"
local releases = require "spec.support.releases"
local resp = require "lunode.resp"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

-- With their keys formats. No release has format 2.
local RELEASES = {
  { format = 1, commit = "a093453" },
  { format = 3, commit = "a52a55f" },
  { format = 4, commit = "42858d0a" },
  { format = 5, commit = "8d8b2fbf" },
  { format = 6, commit = "b12de32b" },
  { format = 7, commit = "5804374b" },
  { format = 8, commit = "ea1a502e" },
  { format = 9, commit = "b1f2c090" },
  { format = 10, commit = "ba864f04" },
  { format = 10, commit = "7bbc7216" },
}

-- The first format of each log. Format 1 has no custom commands, and a standalone node replays its entries into the
-- rows of format 3.
local FIRST_FORMAT = { standalone = 3, member = 3, ["plain-member"] = 1 }

local function start(release, kind, dir, address)
  local bin = assert(releases.build(release.commit), "this checkout has no such history")
  local process = lunode.start { bin = bin, "run", "spec/formats/replay/recorded_node.lua", kind, dir, address }
  wait.till(function()
    assert(process:is_alive(), process:stderr())
    return process:stdout():find "\n"
  end)
  local port, probe = process:stdout():match "(%d+)%s+(%d+)"
  redis.wait_ready("127.0.0.1", tonumber(port), process)
  return { process = process, port = tonumber(port), probe = redis.connect("127.0.0.1", tonumber(probe)) }
end

local function stop(node)
  node.process:kill "TERM"
  assert.equal(0, node.process:wait(30), node.process:stderr())
end

-- Sends the commands of a line in one piece, so that they share an entry, and returns the bytes of their replies.
local function send(node, clients, line)
  local steps, commands, replies = fixed.read(cases.expand(line)), {}, {}
  local who = steps[1].who
  clients[who] = clients[who] or redis.connect("127.0.0.1", node.port)
  for _, step in ipairs(steps) do
    commands[#commands + 1] = step.words and resp.command(table.unpack(step.words))
  end
  clients[who]:send(table.concat(commands))
  for _, step in ipairs(steps) do
    local reply = step.reads and clients[who]:reply_bytes()
    if reply and not reply:find "^%-ERR unknown command '%w+', with args" then -- such a command is not logged
      replies[#replies + 1] = reply
    end
  end
  return table.concat(replies)
end

local function record_case(node, release, case, steps)
  local clients = {}
  for _, line in ipairs(cases.lines(case, release.commit)) do
    if line == "PAUSE" then
      data.sh "sleep 0.005" -- for keys that expire after a millisecond
    else
      local reply = send(node, clients, line)
      node.probe:send "\n"
      local index, rows = table.unpack(node.probe:reply())
      steps[#steps + 1] = {
        release = release, case = case.name, line = line, index = index, reply = reply, rows = rows,
      }
    end
  end
  for _, client in pairs(clients) do
    client:close()
  end
end

for _, kind in ipairs { "standalone", "member", "plain-member" } do
  local first_format = FIRST_FORMAT[kind]
  it("records the log of a " .. kind, function()
    local dir, kept, address, steps = tmp.dir() .. "/data", tmp.dir(), "127.0.0.1:" .. ports.free(), {}
    for _, release in ipairs(RELEASES) do
      if release.format == first_format then
        stop(start(release, kind, dir, address))
        data.sh("cp -r --sparse=always %s %s", dir, kept .. "/data")
      end
      if release.format >= first_format then
        local node = start(release, kind, dir, address)
        for _, case in ipairs(cases.of(kind)) do
          if not case.skipped_formats[release.format] then
            record_case(node, release, case, steps)
          end
        end
        stop(node)
        data.sh("cp -r --sparse=always %s %s", dir .. "/log", kept .. "/data")
      end
    end
    tmp.write(kept .. "/steps", msgpack.encode(steps))
    data.sh("tar -C %s --sparse --owner=0 --group=0 -c data steps | xz >%s", kept,
      ("spec/formats/replay/%s.tar.xz"):format(kind))
  end)
end
