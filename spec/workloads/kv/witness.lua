-- Clients of the kv workload that check that a standalone node shows no write before it is on disk. One increments
-- counters, and others read them. When a reader sees an increment that is not acknowledged yet, the power may fail at
-- once. No later read may show less than any earlier one.

local connections = require "spec.kv.groups.transactions.worlds"

local M = {}

local COUNTERS = { "witness1", "witness2", "witness3" }
local MAX_CUTS = 4 -- in one run, so that the other clients get their work done

-- Each returns a command that adds 1 to a counter.
local WRITES = {
  function(key) return { "INCR", key } end,
  function(key) return { "RUN", "INCR", key } end,
  function(key) return { "EVAL", "return redis.call('incr', KEYS[1])", "1", key } end,
}

---The state that these clients share: by counter, the highest value that was acknowledged and that was seen.
function M.new()
  return { acknowledged = {}, seen = {}, cuts = 0 }
end

local function repeat_until_end(run, name, fn)
  local task, rng, connection = require "lunode.task", run.world:stream(name), nil
  while not run.ends do
    if not connection or connection.lost then
      connection = connections.connect(run.deployment.places[1])
    end
    fn(connection.ask, rng)
    task.sleep(connection.lost and 0.1 or rng:between(0, 0.04))
  end
  connection.close()
end

function M.write(run, name)
  local world, state = run.world, run.witness
  repeat_until_end(run, name, function(ask, rng)
    local key = rng:pick(COUNTERS)
    if rng:chance(0.1) then -- a fast sync would end before any read arrives
      world:at(world.now, function()
        world:fault { kind = "disk_latency", nodes = run.deployment.names, seconds = 0.05, duration = 0.05 }
      end)
    end
    state.acknowledged[key] = math.tointeger(ask(rng:pick(WRITES)(key))) or state.acknowledged[key]
  end)
end

local function cut_power(run)
  local world, state = run.world, run.witness
  state.cuts = state.cuts + 1
  world:at(world.now, function()
    world:fault { kind = "crash", nodes = run.deployment.names, duration = 0.05 }
  end)
end

function M.read(run, name)
  local state = run.witness
  repeat_until_end(run, name, function(ask, rng)
    local key, is_multiple = rng:pick(COUNTERS), rng:chance(0.5)
    local earlier = state.seen[key] or 0
    local reply = ask(is_multiple and { "MGET", "absent", key } or { "GET", key })
    if reply == nil or type(reply) == "table" and reply.err then
      return
    end
    local text = is_multiple and reply[2] or reply
    local value = type(text) == "string" and tonumber(text) or 0
    assert(value >= earlier, ("a read has shown an unsynced write: %s was %d, and is %d"):format(key, earlier, value))
    state.seen[key] = math.max(value, state.seen[key] or 0)
    if value > (state.acknowledged[key] or 0) and state.cuts < MAX_CUTS and not run.ends then
      run.world:sometimes("the power fails after a read of an unacknowledged write", true)
      cut_power(run)
    end
  end)
end

return M
