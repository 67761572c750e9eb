-- The custom node of bench/run node. A Redis command "KIND DEPTH COUNT" makes a member run a load, and returns the
-- operations per second and the p50 and p99 latency in microseconds. Plain RPC runs in the same processes.
local loop = require "lunode.loop"
local node = require "lunode.node"
local resp = require "lunode.resp"
local rpc = require "lunode.rpc"
local task = require "lunode.task"

local TEXT = ("x"):rep(64)

local function echo(_, value) return value end

-- Runs `call` in `depth` tasks, and times one call in 64.
local function closed_loop(depth, count, call)
  local tasks, latencies = {}, {}
  for i = 1, depth do
    tasks[i] = task.spawn(function()
      for n = 0, count // depth - 1 do
        local began = n % 64 == 0 and loop.clock()
        assert(assert(call()) == TEXT)
        if began then latencies[#latencies + 1] = loop.clock() - began end
      end
      return true
    end)
  end
  for _, one in ipairs(tasks) do assert(one:join()) end
  table.sort(latencies)
  return latencies[(#latencies + 1) // 2], latencies[math.ceil(#latencies * 0.99)]
end

local function start(self)
  local peers, received, room = self.peers, 0, nil
  local server = assert(rpc.serve("127.0.0.1:0", { echo = echo }))
  peers:serve {
    echo = echo,
    address = function() return server:address() end,
    received = function() return received end,
  }
  peers:listen {
    on_read = function() received = received + 1 end,
    on_writable = function() return room and not room:is_resolved() and room:resolve(true) end,
  }

  local function write(ids, count)
    local before = assert(peers:call(ids[#ids], "received"))
    local rounds = 16384 // #ids
    for round = 1, count do
      if round % rounds == 0 then task.yield() end -- filling 99 queues at once would stop the heartbeats for seconds
      for i = 1, #ids do
        local has_room, err = peers:write(ids[i], TEXT)
        if not has_room then
          assert(not err, err)
          room = task.event()
          room:wait()
        end
      end
    end
    local _, failures = peers:all("received", {}, { members = ids, timeout = 60 }) -- they follow the values
    assert(not failures[1] and peers:call(ids[#ids], "received", {}, { timeout = 60 }) == before + count)
    return 0, 0
  end

  local loads = {}
  function loads.call(depth, count)
    return closed_loop(depth, count, function() return peers:call("n2", "echo", { TEXT }) end)
  end
  function loads.rpc(depth, count)
    local peer <close> = rpc.peer(assert(peers:call("n2", "address")))
    return closed_loop(depth, count, function() return peer:call("echo", { TEXT }) end)
  end
  function loads.write(_, count) return write({ "n2" }, count) end
  function loads.broadcast(_, count) return write(table.move(self.members, 2, #self.members, 1, {}), count) end

  self:listen { decoder = "resp", on_message = function(conn, kind, depth, count)
    if kind == "connected" then return #peers:connected() end
    if kind == "heap" then return collectgarbage() and math.floor(collectgarbage "count") end
    task.spawn(function()
      local began = loop.clock()
      local ok, p50, p99 = pcall(loads[kind], tonumber(depth), tonumber(count))
      resp.reply(conn, ok and resp.status(("%.0f %.0f %.0f"):format(count / (loop.clock() - began), p50 * 1e6,
        p99 * 1e6)) or resp.error(tostring(p50)))
      assert(ok, p50)
    end)
    return resp.raw ""
  end }
end

return node.define { name = "bench", start = start }
