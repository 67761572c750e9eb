-- Any one file of one member is flipped, cut, zeroed or deleted.
--
-- LUNODE_TRIALS sets the number of trials for each kind of cluster (default 1; 50 with LUNODE_FULL, which are 100 for
-- custom nodes), and LUNODE_SEED the seed of the first.

local files = require "spec.guarantees.files"
local operator = require "spec.guarantees.operator"
local real = require "spec.guarantees.real"
local rows = require "spec.guarantees.rows"
local tier = require "spec.support.tier"

local TRIALS = tonumber(os.getenv "LUNODE_TRIALS") or os.getenv "LUNODE_FULL" and 50 or 1
local SEED = tonumber(os.getenv "LUNODE_SEED") or 1
local WAYS = { "flip", "cut", "zero", "delete" }

-- A trial draws a kind of file first, so that the few important ones have their turn among the many small ones.
local FILES = { files.SEGMENT, files.SEGMENT, files.TABLE, files.TABLE, "/db/[^L]", "/db/[^L]", "/%u+$", "." }

-- An append of kv that swallows errors: an unreadable row must not become an empty one.
local CARELESS = [[
  local old = redis.pcall('GET', KEYS[1])
  local new = (type(old) == 'string' and old or '') .. ARGV[1]
  redis.pcall('SET', KEYS[1], new)
  return #new]]

local function pick(list)
  return list[math.random(#list)]
end

local function damage(member, path, how)
  local size = #files.used(path)
  local from_end = math.random(math.min(size, 4096)) -- the newest records; a table's filter and index
  local at = pick { 0, size - from_end, math.random(size) - 1 }
  files[how](path, at)
  return ("%s %s at %d of %d"):format(how, path:sub(#member.dir + 2), at, size)
end

-- The member runs or is down, and then the leader is killed.
local function trial(cluster, seed)
  local family, odd, signal = cluster.kind.family, pick(cluster), pick { "TERM", "KILL", false }
  local is_compared = family == "kv" or family == "service"
  cluster.words = is_compared and { "--cache", "1mb" } or {}
  cluster.commands.append = { "EVAL", CARELESS, 1 }
  cluster:launch()
  cluster:fill(60, is_compared and 32000 or 3200) -- more than that cache
  files.age(cluster, odd)
  if family ~= "driver" then
    operator.admin(cluster, odd, "transfer", pick(cluster).id)
  end
  cluster:write(20)
  local leader = cluster:roles()
  if signal then
    cluster:stop(odd, signal)
  end
  cluster.fault = ("LUNODE_SEED=%d: %s on %s (%s), leader %s"):format(seed,
    damage(odd, pick(files.list(odd.dir, pick(FILES))), pick(WAYS)), odd.id, signal or "running", leader.id)
  if signal then
    cluster:start(odd)
  else
    cluster:read(odd)
    cluster:write(10)
    if is_compared then
      assert.not_matches("diverged", (select(2, cluster:admin(leader, "verify", "--timeout", "30"))))
    end
  end
  cluster:stop(leader, "KILL")
  cluster:read(leader == odd and cluster:others(odd) or odd)
  cluster:start(leader)
  cluster:write(10)
  cluster:check()
  cluster:stop(odd, "KILL") -- some files are only read at the start
  cluster:start(odd)
  cluster:check()
  if family ~= "driver" then
    operator.admin(cluster, odd, "wait")
  end
  if is_compared then
    operator.admin(cluster, odd, "verify")
  end
end

rows.real(it, "a damaged file heals with nothing lost, even if the leader fails next", {
  standalone = "A standalone node has no second copy to heal from.",
  clustered = function(first)
    for seed = SEED, SEED + TRIALS - 1 do
      math.randomseed(seed, #first.kind.name)
      real.new(first.kind):run(function(cluster)
        trial(cluster, seed)
        cluster:destroy()
      end)
    end
  end,
})

-- Every file in every way. A cluster has no second copy if it has one member.
rows.real(it, "without a second copy, a damaged file is harmless or reported", {
  all = function(cluster)
    local member, intact = cluster[1], cluster.dir .. "/intact"
    local remedy = cluster.kind.family == "driver" and "restore a copy" or "backup"
    cluster[2], cluster[3], cluster.init = nil, nil, cluster.init and "n1=" .. member.bus
    math.randomseed(SEED, #cluster.kind.name)
    cluster:launch()
    cluster:fill(10, 3200)
    files.age(cluster, member)
    cluster:write(10)
    cluster:stop(member, pick { "TERM", "KILL" })
    files.copy(member.dir, intact)
    for _, path in ipairs(files.list(member.dir, "/[^L/][^/]*$")) do -- LOCK and LOG hold no data
      for _, how in ipairs(tier.is_full and WAYS or { pick(WAYS) }) do
        files.copy(intact, member.dir)
        cluster.fault = damage(member, path, how)
        cluster:start(member)
        cluster:till("all rows, or a report", function()
          if cluster:is_running(member) then
            return member.process:stderr():find("health: [^\n]*" .. remedy)
              or cluster:is_listening(member) and cluster:read(member)
          end
          assert.equal(1, cluster:exit_code(member))
          local message = member.process:stderr()
          assert.not_matches("traceback", message)
          return assert(message:find "backup" or message:find(member.dir, 1, true), "it names no remedy and no file")
        end, 20)
        cluster:stop(member, "KILL")
      end
    end
  end,
})

rows.real(it, "without a second copy, a node that has lost its `log/` does not start", {
  all = function(cluster)
    local member = cluster[1]
    cluster[2], cluster[3], cluster.init = nil, nil, cluster.init and "n1=" .. member.bus
    cluster:launch()
    cluster:write(10)
    assert.equal(0, cluster:stop(member))
    files.delete_log(member.dir)
    for _ = 1, 2 do -- the first attempt must not hide the loss
      assert.equal(1, (cluster:lunode("check", member.dir)))
      cluster:start(member)
      cluster:till("the refusal", function() return not cluster:is_running(member) end, 20)
      assert.matches("the log in", member.process:stderr())
    end
  end,
})
