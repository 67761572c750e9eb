-- A download completes through a stop, for each kind of node and each of its protocols. Each download has a node and a
-- link of 1 Mbit/s in a network namespace of its own, so that no other one keeps the node alive.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local SIZE = require("spec.runtime.process.downloads.listeners").SIZE
local UNSHARE = { "unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child" }

-- The kernel keeps little of the output, and the link drops nothing.
local LINK = [[
PATH=$PATH:/usr/sbin:/sbin
ip link set lo up mtu 1500 && tc qdisc add dev lo root tbf rate 1mbit burst 5k limit 1m &&
  echo 4096 16384 32768 >/proc/sys/net/ipv4/tcp_wmem || exit 1
]]

local RUN = LINK .. [[
"$0" "$@" >&2 &
"$0" run client.lua $PROTOCOL $PORT $! && wait $!
]]

-- The protocol and the port of each listener.
local OF_SCRIPTS = {
  http = { "http", 9000 }, websocket = { "websocket", 9000 }, rpc = { "rpc", 9000 }, tcp_server = { "line", 9000 },
  idle_task = { "line", 9000 }, writing_task = { "line", 9000 }, on_writable = { "line", 9000 },
}

local KINDS = {
  {
    name = "a service",
    words = { "run", "service.lua", "--http-listen", "127.0.0.1:7200", "--redis-listen", "127.0.0.1:7300" },
    own = {
      calls = { "rpc", 7000 }, protocol = { "line", 7100 }, gateway = { "http", 7200 }, redis = { "line", 7300 },
    },
  },
  {
    name = "a custom node",
    words = { "run", "node.lua" },
    own = { serve = { "rpc", 7000 }, listen = { "line", 7100 }, streaming = { "line", 7200 } },
  },
  { name = "kv", words = { "kv", "--load", "kv.lua" }, own = { redis = { "kv", 7000 } } },
}

local function in_namespace(script, ...)
  local words = { table.unpack(UNSHARE) }
  for _, list in ipairs { { "sh", "-c", script }, ... } do
    table.move(list, 1, #list, #words + 1, words)
  end
  return words
end

local function start(kind, listener, client)
  local words = in_namespace(RUN, { lunode.bin }, kind.words,
    { "--listen", "127.0.0.1:7000", "--data", tmp.dir(), "--shutdown-grace", "100" })
  words.cwd = "spec/runtime/process/downloads"
  words.env = { LISTENER = listener, PROTOCOL = client[1], PORT = tostring(client[2]) }
  return process.start(words)
end

describe("a slow download completes through the stop of", function()
  for _, kind in ipairs(KINDS) do
    it(kind.name, function()
      local code, _, err = process.run(in_namespace(LINK))
      if code ~= 0 then
        return pending("no slow link can be made here: " .. err)
      end
      local runs = {}
      for _, listeners in ipairs { kind.own, OF_SCRIPTS } do
        for listener, client in pairs(listeners) do
          runs[listener] = start(kind, listener, client)
        end
      end
      local failures = {}
      for listener, run in pairs(runs) do
        code = run:wait(60) -- less than the grace period, so the node must also exit when the download has ended
        if code ~= 0 or run:stdout() ~= SIZE .. "\n" or run:stderr():find " warn " then
          failures[#failures + 1] = ("%s: exit code %d\n%s%s"):format(listener, code, run:stdout(), run:stderr())
        end
      end
      assert(not failures[1], table.concat(failures, "\n"))
    end)
  end
end)
