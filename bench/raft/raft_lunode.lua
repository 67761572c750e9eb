-- The custom node of bench/run raft. The Redis command "propose DEPTH COUNT" makes the leader run a load, and returns
-- the commits per second and the p50 and p99 latency in microseconds. "leads" returns "yes" or "no".
local loop = require "lunode.loop"
local node = require "lunode.node"
local resp = require "lunode.resp"

local PAYLOAD, SAMPLE_EVERY = ("x"):rep(64), 64

local function run_load(cluster, conn, depth, count)
  local began, proposed, done, latencies = loop.clock(), 0, 0, {}
  local function propose()
    local sent = proposed % SAMPLE_EVERY == 0 and loop.clock()
    proposed = proposed + 1
    cluster:propose(PAYLOAD, function(_, err)
      if err then return resp.reply(conn, resp.error(tostring(err))) end
      if sent then latencies[#latencies + 1] = (loop.clock() - sent) * 1e6 end
      done = done + 1
      if done == count then
        table.sort(latencies)
        resp.reply(conn, resp.status(("%.0f %.0f %.0f"):format(count / (loop.clock() - began),
          latencies[#latencies // 2 + 1], latencies[#latencies * 99 // 100 + 1])))
      elseif proposed < count then
        propose()
      end
    end)
  end
  for _ = 1, depth do propose() end
end

local function start(self)
  local applied = 0
  local cluster = self:replicate {
    apply = function(entry)
      applied = applied + #entry.payload
      return applied
    end,
    snapshot = function() return tostring(applied) end,
    restore = function(pieces) applied = assert(math.tointeger(pieces())) end,
  }
  self:listen { decoder = "resp", on_message = function(conn, command, depth, count)
    if command == "leads" then return cluster:is_leader() and "yes" or "no" end
    run_load(cluster, conn, tonumber(depth), tonumber(count))
    return resp.raw ""
  end }
end

return node.define { name = "bench", start = start }
