-- Clients of the kv workload that send random commands of every data type. They have no model: the members must stay
-- identical, their stores clean, and no command may fail with an internal error.

local commands = require "spec.support.commands"
local connections = require "spec.kv.groups.transactions.worlds"
local keys = require "lunode.kv.keys"

local M = {}

-- By type. In a template, $k is a key, $m a member, $v a value, $n a small number, $t a time in milliseconds, and $i a
-- stream id; the words between [ and ] are repeated.
local TEMPLATES = {
  string = {
    "SET $k $v", "SET $k $v PX $t", "APPEND $k $v", "SETRANGE $k 40000 $v", "GETRANGE $k $n 9000", "SETBIT $k $t 1",
    "BITCOUNT $k", "BITOP XOR $k $k $k", "GETEX $k PX $t", "INCR $k", "MSET $k $v $k $v", "PFADD $k [ $m ]",
    "PFCOUNT $k", "PFMERGE $k $k", "SETBIT $k $n 0", "SETBIT $k 320001 1", "GETBIT $k $n",
    "MSETEX 2 $k $v $k $v PX $t", "MSETEX 2 $k $v $k $v NX KEEPTTL", "DELEX $k IFNE $v", "DELIFEQ $k $v",
  },
  list = {
    "RPUSH $k [ $v ]", "LPUSH $k $v", "LPOP $k", "RPOP $k $n", "LSET $k $n $v", "LINSERT $k BEFORE $v $v",
    "LREM $k $n $v", "LTRIM $k $n -2", "LTRIM $k 0 $n", "LRANGE $k 0 $n", "LMOVE $k $k LEFT RIGHT", "LPOS $k $v",
    "BLPOP $k $k 0.05", "SORT $k ALPHA STORE $k",
  },
  set = {
    "SADD $k [ $m ]", "SREM $k [ $m ]", "SPOP $k", "SPOP $k $n", "SRANDMEMBER $k $n", "SMOVE $k $k $m",
    "SINTERSTORE $k $k $k", "SUNIONSTORE $k $k $k", "SDIFFSTORE $k $k $k", "SISMEMBER $k $m", "SSCAN $k 0",
  },
  zset = {
    "ZADD $k [ $n $m ]", "ZADD $k [ $n $m ]", "ZINCRBY $k $n $m", "ZREM $k [ $m ]", "ZPOPMIN $k", "ZPOPMAX $k $n",
    "ZREMRANGEBYSCORE $k -inf $t", "ZREMRANGEBYSCORE $k $n $n", "ZREMRANGEBYRANK $k 0 $t", "ZREMRANGEBYRANK $k $n -2",
    "ZRANK $k $m", "ZRANGE $k $n -1", "ZCOUNT $k $n +inf", "ZUNIONSTORE $k 2 $k $k", "ZRANGESTORE $k $k 0 $t",
    "BZPOPMIN $k 0.05", "ZADD $k 1 $m nan $m",
  },
  hash = {
    "HSET $k [ $m $v ]", "HDEL $k [ $m ]", "HINCRBY $k $m $n", "HGET $k $m", "HLEN $k", "HRANDFIELD $k $n",
    "HPEXPIRE $k $t FIELDS 3 $m $m $m", "HPERSIST $k FIELDS 1 $m", "HPTTL $k FIELDS 1 $m", "HSCAN $k 0",
    "HSETEX $k PX $t FIELDS 2 $m $v $m $v", "HSETEX $k FXX KEEPTTL FIELDS 1 $m $v", "HGETEX $k PX $n FIELDS 2 $m $m",
    "HGETEX $k PERSIST FIELDS 1 $m", "HGETDEL $k FIELDS 2 $m $m",
  },
  stream = {
    "XADD $k 0-* f $v", "XADD $k 0-* f $v", "XADD $k 0-* f $v", "XADD $k MAXLEN $n 0-* f $v", "XDEL $k $i $i",
    "XDEL $k $i", "XTRIM $k MINID $i", "XINFO STREAM $k", "XINFO GROUPS $k", "XRANGE $k - + COUNT $n", "XSETID $k $i",
    "XGROUP CREATE $k g 0 MKSTREAM", "XGROUP DESTROY $k g", "XGROUP DELCONSUMER $k g $n", "XACK $k g $i $i",
    "XREADGROUP GROUP g $n COUNT $n STREAMS $k >", "XREADGROUP GROUP g $n BLOCK 50 STREAMS $k >",
    "XREADGROUP GROUP g $n STREAMS $k 0", "XAUTOCLAIM $k g $n 0 0", "XCLAIM $k g $n 0 $i", "XPENDING $k g - + 9",
  },
}
local TYPES = { "string", "list", "set", "zset", "hash", "stream" }
local ANY_TYPE = {
  "DEL $k", "RENAME $k $k", "COPY $k $k REPLACE", "PEXPIRE $k $t", "PEXPIRE $k 100000", "PERSIST $k", "TYPE $k",
  "MEMORY USAGE $k", "OBJECT ENCODING $k", "DUMP $k", "SCAN 0", "KEYS $k", "DBSIZE", "RANDOMKEY",
  "EVAL redis.call('restore',KEYS[2],0,redis.call('dump',KEYS[1])or'','replace') 2 $k $k",
}
local OTHER_DATABASES = { "FLUSHDB", "SWAPDB 1 2", "MOVE $k 1", "MOVE $k 2", "COPY $k $k DB 2", "FAIL FLUSHDB SYNC" }

-- One member in 256 has a rank row in a large sorted set. Here it is one in four.
local MEMBERS = {}
for i = 1, math.huge do
  local is_ranked = keys.member_row("", "m" .. i):byte(4) == 0
  MEMBERS[#MEMBERS + 1] = is_ranked == (#MEMBERS % 4 == 0) and "m" .. i or nil
  if #MEMBERS == 200 then
    break
  end
end

-- The generators of spec.support.commands also make these, which would disturb other clients or allocate 512 MiB.
local EXCLUDED = {}
for name in ("config flushall flushdb swapdb select reset quit shutdown client hello auth setrange setbit bitfield"
  ):gmatch "%S+" do
  EXCLUDED[name] = true
end

local CALL = "return redis.pcall(unpack(ARGV))"

local function fill(self, word, kind)
  local rng = self.rng
  if word == "$k" then
    return ("{%s}%s%d"):format(rng:chance(0.9) and "n" or "o", rng:chance(0.95) and kind or rng:pick(TYPES),
      rng:integer(1, 2))
  elseif word == "$m" then
    return rng:chance(0.02) and ("long"):rep(2100) or MEMBERS[rng:integer(1, rng:pick { 8, #MEMBERS })]
  elseif word == "$v" then
    return rng:chance(0.02) and ("long"):rep(2100) or tostring(rng:integer(1, 9))
  elseif word == "$i" then
    return "0-" .. rng:integer(1, 12)
  end
  return word == "$n" and tostring(rng:integer(0, 6)) or word == "$t" and tostring(rng:integer(1, 1500)) or word
end

local function expand(self, template, kind)
  local words, times, member = {}, self.rng:pick { 1, 1, 2, 2, 5, 5, 140 }, self.rng:integer(0, #MEMBERS)
  for word in template:gsub("%[ (.*) %]", function(part)
    return (part .. " "):rep(times)
  end):gmatch "%S+" do
    member = member + (word == "$m" and 1 or 0) -- more than 128 different ones make a collection large
    word = times > 5 and word == "$m" and MEMBERS[member % #MEMBERS + 1] or fill(self, word, kind)
    words[#words + 1] = times > 5 and #word > 100 and "m" or word -- a few long strings are enough
  end
  return words
end

local function draw_command(self)
  local rng = self.rng
  local kind = rng:pick(self.types)
  local is_other = self.database > 0 and rng:chance(0.02)
  return expand(self, rng:pick(is_other and OTHER_DATABASES or rng:chance(0.12) and ANY_TYPE or TEMPLATES[kind]), kind)
end

-- Runs a command in one of the ways that have their own rollback.
local function wrap(self, words)
  local rng, key = self.rng, words[2]
  local way = key and key:find "^{" and words[1] ~= "FAIL" and rng:integer(1, self.ways)
  if way == 1 or way == 2 then
    return { "FAIL", table.unpack(words) }
  elseif way == 3 and not words[1]:find "^B" and words[1] ~= "XREADGROUP" then -- ctx:call refuses to block
    return { "RUN", table.unpack(words) }
  elseif way == 4 then
    return { "EVAL", CALL, "1", key, table.unpack(words) }
  elseif way == 5 then
    return { "EVAL", CALL, "1", key, "FAIL", table.unpack(words) }
  elseif way == 6 and not (self.is_standalone and words[1]:find "^ZPOP") then -- a replay stores RESP2's flat list
    return { "ONCE", "noise" .. rng:integer(1, 1000), table.unpack(words) }
  elseif way == 7 then
    return { "UNLOGGED", table.unpack(words) }
  end
  return words
end

local function from_templates(self)
  local list = {}
  self.ways = self.rng:pick { 16, 16, 16, 4 } -- with 4, the leader tries long series of custom commands at once
  for i = 1, self.rng:integer(1, 25) do
    list[i] = wrap(self, draw_command(self))
  end
  if self.rng:chance(0.1) then
    table.insert(list, 1, { "MULTI" })
    list[#list + 1] = { "EXEC" }
  end
  return list
end

-- A generator may put any value in the place of a key, and "x" is also a key whose history is checked.
local function without_checked_keys(words)
  local copy = {}
  for i, word in ipairs(words) do
    copy[i] = word == "x" and "v" or word
  end
  return copy
end

local function from_generators(self)
  local list = {}
  while #list < 15 do
    if not self.steps[self.at] then
      self.steps, self.at = commands.sequence(self.rng:integer(0, 1 << 40)), 1
    end
    for _, words in ipairs(self.steps[self.at]) do
      list[#list + 1] = not EXCLUDED[words[1]:lower()] and without_checked_keys(words) or nil
    end
    self.at = self.at + 1
  end
  list[#list + 1] = { "EXEC" } -- in case a transaction is open
  return list
end

local function check_reply(reply)
  if type(reply) == "table" then
    assert(not (reply.err and reply.err:find "internal error"), reply.err)
    for _, part in ipairs(reply) do
      check_reply(part)
    end
  end
end

-- The noise clients share a user, so this also changes the rules of the others, perhaps within their transactions.
-- In RESP2, a client that tracks its reads gets no invalidations, which the connection would take for replies.
local function restrict(connection, rng)
  local keys_rule = rng:pick { "~{n}*", "~{?}*", "%R~{n}*" }
  connection.ask({ "ACL", "SETUSER", "noise", "on", "nopass", "+@all", "resetkeys", keys_rule },
    { "HELLO", "2", "AUTH", "noise", "any" })
  local hello = connection.replies and connection.replies[2] -- a lost connection has none
  if type(hello) == "table" and not hello.err and rng:chance(0.5) then
    connection.ask { "CLIENT", "TRACKING", "ON", "NOLOOP" }
  end
end

---Runs a client until `run.ends`, in a task.
---@param run table  of spec.workloads.kv
---@param name string
function M.run(run, name)
  local task, rng, deployment = require "lunode.task", run.world:stream(name), run.deployment
  local self = { rng = rng, types = run.types, steps = {}, at = 1, database = 0 }
  self.is_standalone = deployment.topology == "standalone"
  local users = run.world:stream(name .. " users")
  local draw = rng:chance(0.2) and from_generators or from_templates
  -- Before keys format 5, a stream's hint and a list's chunk size can differ (docs/internals/data-format.md).
  while not (run.ends or deployment:has_current_format()) do
    task.sleep(0.05)
  end
  while not run.ends do
    local connection = connections.connect(rng:pick(deployment.places))
    connection.ask({ "READMODE", rng:pick { "LINEARIZABLE", "STALE" } }, { "HELLO", rng:pick { "2", "3" } })
    if not deployment.etcd and users:chance(0.3) then
      restrict(connection, users)
    end
    local selected = run.has_databases and connection.ask { "SELECT", "1" }
    self.database = type(selected) == "table" and selected.ok and 1 or 0
    for _ = 1, rng:integer(1, 12) do
      connection.ask(table.unpack(draw(self)))
      check_reply(connection.replies)
      task.sleep(rng:between(0, run.pause / 2))
      if connection.lost or run.ends then
        break
      end
    end
    connection.close()
  end
end

M.TYPES = TYPES

return M
