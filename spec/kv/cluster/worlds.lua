-- Worlds in which clusters of key-value nodes fail, and what must hold in them. Raises where it does not. Contains no
-- specs.

local cluster_kit = require "spec.kv.cluster.kit"
local history = require "lunode.sim.history"
local kit = require "spec.kv.sim_kit"
local script = require "lunode.script"

local M = {}

M.PROCESSES = { "kill", "kill", "crash", "crash", "pause", "clock_jump", "clock_drift" }
M.NETWORK = { "split", "isolate", "one_way", "bridge", "flapping", "latency", "reset", "half_open", "slow_reader" }
M.DISKS = { "disk_latency", "disk_stall", "disk_eio", "disk_enospc", "disk_torn", "kill", "crash" }

M.ALL = {}
for _, kinds in ipairs { M.PROCESSES, M.NETWORK, M.DISKS } do
  table.move(kinds, 1, #kinds, #M.ALL + 1, M.ALL)
end

-- Scripts, each of them one word: chance, time, an error behind writes, a command that fails when it has written, no
-- end. One does this and that, as its chance has it; it is a function, too.
local DRAWS = "redis.call('rpush',KEYS[1],math.random(9),redis.call('time')[2])return(redis.call('spop','sk'))"
local FAILS = "redis.call('incr','ik')redis.pcall('lmove','lk','hk','LEFT','LEFT')redis.call('hset','hk','f',"
  .. "tostring(math.random()))error('enough')"

local ENDLESS = "redis.call('incr','ik')while(true)do(redis.pcall)('rpush','lk',1)end"
local ANYTHING = "local~r,c=math.random~c={{'incr','ik'},{'rpush','lk',r(9)},{'lpop','lk'},{'sadd','sk',r(99),r(99)},"
  .. "{'spop','sk'},{'hset','hk',r(5),r()},{'zadd','zk',r(9),r(9)},{'lmove','lk','hk','left','left'},{'del','mk'},"
  .. "{'rename','hk','mk'},{'copy','lk','mk'},{'sunionstore','sk','sk','hk'},{'append','ak',r()},{'expire','sk',r(3)}}"
  .. "for~i=1,r(12)do~redis.pcall(unpack(c[r(#c)]))end~if~r(9)==1~then~error('enough')end~return~r(1000)"
local LIBRARY = "#!lua~name=sim^redis.register_function('anything',function()" .. ANYTHING .. "~end)"

local FULL = os.getenv "LUNODE_FULL" == "1"

local CLIENTS = { "ann", "bob", "cleo" }

-- What depends on more than a key and its value. A transaction may be left open: then the next command is in it.
local MORE = {
  "ONCE k INCR k", "WATCH k", "MULTI", "EXEC", "EXEC", "EXEC", "DISCARD", "UNWATCH", "PUBLISH k v", "HSET hk v v",
  "HINCRBY hk v 3", "HDEL hk v", "RPUSH lk v v", "LPOP lk", "LTRIM lk 0 5", "SADD sk v v v", "SPOP sk", "SPOP sk 2",
  "SRANDMEMBER sk", "ZADD zk n v", "ZPOPMIN zk", "ZINCRBY zk 3 v", "EXPIRE hk 1", "EXPIRE sk 2", "DEL lk sk zk",
  "RENAME hk lk", "SET hk v", "BLPOP lk 0.2", "BLMOVE lk lk LEFT RIGHT 0.1", "BZPOPMIN zk 0.1", "READMODE STALE n",
  "COPY lk mk REPLACE", "SORT lk ALPHA STORE mk", "LINSERT lk BEFORE v v", "LREM lk 1 v", "SETBIT bk n 1",
  "BITFIELD bk INCRBY u8 0 3", "BITOP NOT dk bk", "READMODE LEADER", "READMODE LINEARIZABLE",
  "CLUSTER SLOTS", "EVAL " .. DRAWS .. " 1 lk", "EVAL " .. FAILS .. " 0", "SCRIPT LOAD " .. DRAWS, "SCRIPT FLUSH",
  "EVALSHA " .. script.sha1(DRAWS) .. " 1 lk", "EVALSHA " .. script.sha1(FAILS) .. " 0",
  "EVAL_RO return{redis.call('lrange','lk',0,-1),math.random()} 0", "EVAL " .. ENDLESS .. " 0",
  "EVAL " .. ANYTHING .. " 0", "EVAL " .. ANYTHING .. " 0", "FUNCTION LOAD REPLACE " .. LIBRARY, "FCALL anything 0",
  "FCALL anything 0", "FUNCTION FLUSH", "SCRIPT KILL", "SCRIPT KILL", "FUNCTION KILL",
  "CONFIG SET busy-reply-threshold 1",
}

local function fail_for_a_while(world, cluster, kinds, intensity, seconds)
  local ends = world.now + seconds + 5
  if kinds then
    world:swarm { duration = seconds, quiet = 5, intensity = intensity, kinds = kinds, nodes = cluster.names }
  end
  if cluster.options.exchange then
    for i, old in ipairs { "n1", "n2", "n3" } do
      cluster:run(2)
      cluster:exchange(old, "m" .. i)
    end
  end
  cluster:run(math.max(1, ends - world.now))
  world:heal()
  for _, name in ipairs(cluster.names) do
    if world:get(name).state ~= "up" then -- a disk that failed has ended it
      world:restart(name)
    end
  end
end

---Clients with histories on all members: what they are told is linearizable, and in the end all are answered.
---@param world lunode.sim.world
---@param count integer  of members
---@param kinds? string[]  of faults
---@param options? table  as those of spec.kv.cluster.kit.cluster
---@return table cluster, table told
function M.linearizable(world, count, kinds, options)
  local cluster, told = cluster_kit.cluster(world, count, options), {}
  local histories = { register = history.new { world = world }, counter = history.new { world = world },
    list = history.new { world = world } }
  cluster:leader()
  local slow = kinds and world:stream "spec":chance(0.5) -- so that much is under way when something fails
    and world:fault { kind = "disk_latency", nodes = cluster.names, seconds = 0.05 }
  for i, name in ipairs(CLIENTS) do
    world:node(name, kit.client, { name, histories, i * 30, i, told, cluster.places })
  end
  fail_for_a_while(world, cluster, kinds, slow and 6 or 3, FULL and 30 or 15)
  if slow then
    slow:stop()
  end
  cluster:leader(10)
  world:node("reader", kit.client, { "reader", histories, 30, 1, told, cluster.places })
  local function are_done()
    for i, name in ipairs(CLIENTS) do
      if told[name].ok + told[name].refused + told[name].unknown ~= 30 * i then
        return false
      end
    end
    return true
  end
  local deadline = world.now + 40
  repeat
    cluster:run(1)
  until told.reader.ok == 30 and are_done() or world.now >= deadline
  assert(told.reader.ok == 30, "the cluster does not answer in the end")
  assert(are_done(), "commands are open in the end")
  cluster:agree()
  assert(histories.register:check(kit.register))
  assert(histories.counter:check "counter")
  assert(histories.list:check "list")
  return cluster, told
end

---All kinds of commands, which members, and replays, must run alike.
---@param world lunode.sim.world
---@param count integer
---@param kinds? string[]
---@param options? table
---@return table cluster
function M.alike(world, count, kinds, options)
  local cluster = cluster_kit.cluster(world, count, options)
  cluster:leader()
  for i = 1, 3 do
    world:node("noise" .. i, kit.noise, { true, cluster.places, MORE })
  end
  fail_for_a_while(world, cluster, kinds, 4, 15)
  for i = 1, 3 do
    world:kill("noise" .. i)
  end
  cluster:leader(10)
  cluster:run(5)
  cluster:agree()
  return cluster
end

return M
