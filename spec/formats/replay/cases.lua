-- The commands whose outcomes differ between keys formats. Every release runs all cases that do not skip its format,
-- so a case covers both sides of its difference. After a change here, run record.lua.
--
-- A line is a command as spec.support.commands_fixed reads it, with these additions:
--
--   A ;; B          A and B are sent in one piece
--   SCRIPT: A + B   a script calls A and B, and stores and returns their replies
--   LUA: code       a script, whose result is stored and returned. In both, `burn(n)` uses up n million steps
--   PAUSE           a few milliseconds pass
--   <text*n>        the text n times, with each # replaced by its position
--   $RELEASE        the commit of the release
--
-- node.lua defines the custom commands RUN, KEYLESS, REFUSE, UNDO and MOVEROW, and the built-in command TAKEUSER. On a
-- standalone node, it also replaces SUBSTR.

local bytes = require "lunode.rdb_bytes"
local collections = require "lunode.util.collections"
local commands = require "spec.formats.commands"

local M = {}

-- Ends each case. For each type, 0.1.0 remembers the last key that was no small collection, even after its deletion,
-- and then stores its successor in another way. Its own members differed in that, so a replay cannot follow it.
local RESET = [[

  SET last v ;; HSET last f v ;; SADD last m ;; ZADD last 1 m ;; RPUSH last e
  SCRIPT FLUSH ;; FUNCTION FLUSH ;; FLUSHALL
  ACL DELUSER app
]]

-- SSCAN costs 60 steps for each element that it may visit.
local WRAPPER = "local function burn(n) for _ = 1, n do redis.call('SSCAN', 'none', 0, 'COUNT', 16666) end end "
  .. "local result = (function() %s end)() redis.call('RPUSH', 'results', cmsgpack.pack(result)) return result"
local CALLS = "local replies, first = {}, 1 for i = 1, #ARGV + 1 do if i > #ARGV or ARGV[i] == '+' then "
  .. "replies[#replies + 1] = redis.pcall(unpack(ARGV, first, i - 1)) first = i + 1 end end return replies"

local function repeated(text, count)
  local list = {}
  for i = 1, tonumber(count) do
    list[i] = text:gsub("#", i)
  end
  return table.concat(list)
end

-- The lines of a case, for a release.
function M.lines(case, commit)
  local lines = {}
  local text = case.keeps_state and case.text or case.text .. RESET
  for line in text:gsub("%$RELEASE", commit):gmatch "%S[^\n]*" do
    lines[#lines + 1] = line
  end
  return lines
end

-- Turns a line into plain commands, one on each line.
function M.expand(line)
  line = line:gsub("<([^<>]+)%*(%d+)>", repeated):gsub(" ;; ", "\n")
  line = line:gsub("SCRIPT:", ('EVAL "%s" 0'):format(WRAPPER:format(CALLS)))
  return (line:gsub("LUA: ([^\n]*)", function(code)
    return ('EVAL "%s" 0'):format(WRAPPER:format(code))
  end))
end

local all, logged_alike = {}, {}

-- The cases for a kind of log.
function M.of(kind)
  return kind == "standalone" and logged_alike or all
end

-- A standalone node does not log a command that is undone. In early releases such a command leaves traces in the rows,
-- which their own replay lacks too.
local function member_case(name, text, options)
  options = options or {}
  all[#all + 1] = {
    name = name,
    text = text,
    keeps_state = options.keeps_state, -- RESET does not follow it
    skipped_formats = collections.set_of(options.skipped_formats), -- the releases with these formats do not run it
  }
end

local function case(name, text, options)
  member_case(name, text, options)
  logged_alike[#logged_alike + 1] = all[#all]
end

-- A payload of Redis 7.4's DUMP, in quotes.
local function payload(body)
  body = body .. ("<I2"):pack(12)
  body = body .. ("<i8"):pack(bytes.crc64(0, body))
  return '"' .. body:gsub(".", function(char)
    return ("\\x%02x"):format(char:byte())
  end) .. '"'
end

-- The first script after a change of the format. The last case has loaded it, in the previous release.
case("a function that an interpreter of the previous format has compiled", [[
  FCALL version 0
]])

-- ---- changed by format 3

case("expiry index", [[
  SET a v PX 100000 ;; SET b v PX 100000 ;; SET c v EX 100000
  PEXPIRE a 200000
  SET b w PX 300000
  PERSIST b
  DEL a
  SET d v PX 1
  PAUSE
  INCR d
]])

-- ---- changed by format 4

case("long strings", [[
  SET a <x*33000>
  MSET b <x*33000> c short
  SETEX d 100000 <x*33000>
  SETRANGE c 33000 x
  SETBIT e 300000 1
  APPEND a y
  EXPIRE a 100000
  SET f <x*33000> EX 100000
  MOVEROW a b
  DEL b
  UNLINK d
]])

case("small results", [[
  SADD s a b c ;; SADD t b c d ;; ZADD z 1 a 2 b ;; RPUSH l 3 1 2 4 5
  SUNIONSTORE union s t
  SINTERSTORE inter s t
  ZUNIONSTORE zunion 2 z s
  ZRANGESTORE range z 0 0
  SORT l STORE sorted
  LPOP l 2
  SCRIPT: SINTER s t + SORT l + SRANDMEMBER s 2 + ZRANDMEMBER z 2 + SSCAN s 0 + ZDIFF 2 z t
]])

member_case("a failed command before a large collection takes its key", [[
  RPUSH l a ;; SET text v ;; HSET h f v ;; ZADD z inf a
  RPUSH large <e# *130>
  LTRIM large 0 1
  LMOVE l text LEFT LEFT ;; RENAME large l
  HSET large <f# v *130>
  HDEL large <f# *128>
  UNDO h HSET h wide <x*9000> ;; RENAME large h
]])

-- A member has a rank row if its hash ends in a zero byte, as those of r891, r1242 and r1296 do.
case("ranks of a sorted set that a range command cuts", [[
  ZADD z <# m# *130> 40 r891 80 r1242
  ZADD z 100 r1296 ;; ZREMRANGEBYRANK z 30 50
  ZADD z 41 r891 ;; ZREMRANGEBYRANK z 0 -1
  ZADD y <# m# *130> 40 r891
  ZREMRANGEBYSCORE y 0 200
  ZADD x <# m# *130> 40 r891
  ZADD x 1 a ;; ZREMRANGEBYRANK x 30 50
]])

case("HyperLogLog", [[
  PFADD h a b c
  PFADD h a
  SCRIPT: PFCOUNT h + PFCOUNT h + PFADD h d + PFCOUNT h
]])

case("function names in another case", [[
  FUNCTION LOAD "#!lua name=a\nredis.register_function('add', function(k) return redis.call('INCR', k[1]) end)"
  FCALL ADD 1 n
  FUNCTION LOAD "#!lua name=b\nredis.register_function('Add', function(k) return redis.call('DECR', k[1]) end)"
  FCALL Add 1 n
]])

case("payloads", ([[
  SET a text
  SCRIPT: DUMP a + RESTORE b 0 %s
  FUNCTION LOAD "#!lua name=a\nredis.register_function('f', function() end)"
  FUNCTION RESTORE %s FLUSH
]]):format(payload "\0\1a", payload ""))

case("commands and options of Redis 7.4 in a script", [[
  HSET h a 1 ;; ZADD z 1 a ;; RPUSH l a b ;; SADD s 9 10 ;; SET k v
  SCRIPT: HPEXPIREAT h 4102444800000 FIELDS 1 a
  SCRIPT: HSCAN h 0 NOVALUES
  SCRIPT: ZRANK z a WITHSCORE
  SCRIPT: SET k w IFEQ v
  SCRIPT: BLPOP l 0
  SCRIPT: SORT s BY nosort
  SCRIPT: LOLWUT + MEMORY USAGE h + OBJECT ENCODING h + OBJECT ENCODING s + OBJECT ENCODING l
  SCRIPT: XADD x 1-1 f v + XGROUP CREATE x g 0 + XREADGROUP GROUP g c STREAMS x > + XINFO CONSUMERS x g
  SCRIPT: ONCE a$RELEASE INCR n + ONCE b$RELEASE BLPOP l 0 + ONCE c$RELEASE FUNCTION FLUSH
  SCRIPT: ONCE d$RELEASE RUN n INCR n
  SCRIPT: PUBLISH channel message
  SCRIPT: SELECT 1 + SET other v
  LUA: return { redis.REDIS_VERSION, redis.pcall('PING'), (pcall(redis.acl_check_cmd, 'unknown')) }
  RUN h HPEXPIREAT h 4102444800001 FIELDS 1 a + HPERSIST h FIELDS 1 a
]])

case("the permissions of a script's SORT and ONCE", [[
  RPUSH app:l 1 2 ;; MSET secret:1 b secret:2 a
  ACL SETUSER app on nopass ~app:* ~results +@all -incr
  app: AUTH app any
  app: SCRIPT: SORT app:l BY secret:* ALPHA STORE app:by
  app: SCRIPT: SORT app:l GET secret:* STORE app:get
  app: SCRIPT: ONCE j$RELEASE INCR app:n
]])

case("a custom command that replaces a built-in one", [[
  SUBSTR n INCR n
]])

case("the steps that commands cost a script", [[
  SET a <x*32000>
  LUA: burn(99) for _ = 1, 150 do redis.call('GETRANGE', 'a', 0, 0) end return 1
  LUA: burn(99) for _ = 1, 150 do redis.call('GETBIT', 'a', 0) end return 1
  LUA: burn(99) for _ = 1, 115 do redis.call('BITCOUNT', 'a') end return 1
]])

-- ---- changed by format 5

member_case("the expiry of a command that is undone", [[
  SET a v PX 100000 ;; LUA: redis.call('SET', 'b', 'v', 'PX', 100000) burn(110)
  SET c v PX 100000 ;; UNDO d SET d v PX 100000
]])

member_case("a large collection in a command that is undone", [[
  ZADD z <# m# *130> 40 r891
  UNDO z ZADD z 1 a 50 r1242
  LUA: redis.call('ZREMRANGEBYRANK', 'z', 0, 100) burn(110)
  ZADD z 1 a
]])

case("the first id of a stream", [[
  XADD s 1-1 f v ;; XADD s 2-1 f v ;; XADD s 3-1 f v ;; XADD s 4-1 f v ;; XADD s 5-1 f v
  XDEL s 1-1
  SCRIPT: XINFO STREAM s + XSETID s 5-1
  XGROUP CREATE s g 0
  XREADGROUP GROUP g c COUNT 1 STREAMS s >
  XADD s 6-1 f v
  XTRIM s MAXLEN 3
  XDEL s 4-1 5-1 6-1
  XSETID s 2-1
  XADD s 3-1 f v
  XADD s MAXLEN 1 7-1 f v
]])

case("consumers that find nothing", [[
  XGROUP CREATE s g 0 MKSTREAM
  XREADGROUP GROUP g reads STREAMS s > ;; XADD other 1-1 f v
  XCLAIM s g claims 0 1-1
  XAUTOCLAIM s g searches 0 0
]])

case("bit commands with bad arguments and no key", [[
  SCRIPT: BITCOUNT k 0 + BITPOS k 0 0 x + SET k v + BITCOUNT k -1 -2 x
]])

case("a range by member if scores differ", [[
  ZADD z 1 a 2 b 3 c 4 d
  ZREMRANGEBYLEX z [d +
  ZADD y 1 a 2 b
  ZREMRANGEBYLEX y - +
]])

case("RANDOMKEY", [[
  MSET <{a}# v *20> b v c v
  SCRIPT: <RANDOMKEY + *8> PING
]])

-- Before format 5, a standalone node chose other chunks than its own replay.
member_case("a list that begins with a long element", [[
  RPUSH a <x*9000>
  LPUSH b <x*9000> y
  LUA: return redis.call('RPUSH', 'c', ('x'):rep(9000))
]])

-- These scripts write their expired keys themselves, so that the background expiry cannot delete them first.
case("a script's call that fails after it has deleted an expired key", [[
  SET text v
  SCRIPT: SET a v PXAT 1 + SET b v PXAT 1 + DBSIZE + SUNIONSTORE o a text + UNDO b GET b + DBSIZE
]])

-- The cost of a call deletes an expired key, and the call fails. The releases before format 8 undo that deletion if the
-- set is not in their cache, which the log does not show. An entry of formats 5 to 7 has the outcome of a cached set on
-- every member. RENAME takes the set out of the cache, and SCARD, which is not logged, brings it back.
case("the cost of a script's failing call, with a set that is not cached", [[
  SET text v ;; SADD large <m# *130> ;; RENAME large s
  SCRIPT: SET a v PXAT 1 + SUNIONSTORE o a s text + DBSIZE
]], { skipped_formats = { 5, 6, 7 } })

case("the cost of a script's failing call, with a set that only the release has cached", [[
  SET text v ;; SADD large <m# *130> ;; RENAME large s
  SCARD s
  SCRIPT: SET a v PXAT 1 + SUNIONSTORE o a s text + DBSIZE
]], { skipped_formats = { 3, 4 } })

-- ---- changed by format 6

-- It has no read of a large collection: in format 4, the outcome of that depends on a member's cache.
case("a script after a handler's read", [[
  SADD large <m# *130> ;; SADD small a b ;; SET expired v PX 1
  PAUSE
  RUN n GET expired + EVAL "return redis.call('INCR', 'n')" 0
  RUN n SREM large none + EVAL "return redis.call('INCR', 'n')" 0
  RUN n SMOVE small large none + EVAL "return redis.call('INCR', 'n')" 0
  RUN n DUMP small + EVAL "return redis.call('INCR', 'n')" 0
]])

member_case("a handler's SWAPDB that is undone", [[
  SET k v
  SCRIPT: UNDO k SWAPDB 0 3 + DBSIZE
]])

case("a handler's script that exceeds a limit", [[
  RUN a EVAL "redis.call('SET', 'a', 1) for _ = 1, 4 do redis.call('SSCAN', 'b', 0, 'COUNT', 500000) end" 0 + INCR c
]])

case("ONCE of a command that writes and fails", [[
  ONCE e$RELEASE REFUSE n INCR n
  ONCE e$RELEASE REFUSE n INCR n
  ONCE k$RELEASE REFUSE n SWAPDB 0 1
  ONCE k$RELEASE REFUSE n SWAPDB 0 1
]])

case("ACL rules for a custom command", [[
  ACL SETUSER app on nopass ~* +@all -run
  ACL SETUSER app +get +get
]])

case("a user of another shard with rules for unknown commands", [[
  TAKEUSER app "on nopass ~* +@all -unknown -vadd"
  ACL SETUSER app off
]])

-- A transaction stores whether its watch has held.
local function watching(key, line)
  return ("w: WATCH %s\n%s\nw: MULTI\nw: INCR held\nw: EXEC\n"):format(key, line)
end

case("watches and commands that change no key", "RPUSH l a b ;; ZADD z 1 a ;; HSET h f v\n"
  .. watching("l", "SCRIPT: LINSERT l BEFORE none <x*9000>")
  .. watching("z", "SCRIPT: ZADD z XX 1 <x*9000>")
  .. watching("z", "LUA: redis.call('ZADD', 'z', 'XX', 1, ('x'):rep(9000)) redis.call('SET', 'k', 1)")
  .. watching("l", "SCRIPT: SET k 1 + LREM l 0 none + SMOVE none l a + LTRIM l 0 -1 + LSET l 9 x")
  .. watching("h", "SCRIPT: HSETNX h f <x*9000> + HPERSIST h FIELDS 1 f + HINCRBY h f 1")
  .. watching("o", "SADD large <m# *130> ;; SCRIPT: SDIFFSTORE o large large + ZDIFFSTORE o 2 large large")
  .. watching("k", "RUN k SWAPDB 1 2")
  .. watching("k", "SCRIPT: SWAPDB 1 2")
  .. watching("k", "ONCE f$RELEASE KEYLESS - INCR n"))

-- ---- changed by format 7

case("watches and custom commands", ""
  .. watching("k", "RUN k INCR other")
  .. watching("other", "RUN k INCR other")
  .. watching("k", "ONCE g$RELEASE RUN k INCR other")
  .. watching("k", "SCRIPT: RUN k INCR other"))

case("watches and changes of scripts", ""
  .. watching("k", 'SCRIPT LOAD "return 1"')
  .. watching("k", "FUNCTION LOAD \"#!lua name=a\\nredis.register_function('f', function() end)\""))

case("commands of Redis 8", [[
  HSET h a 1 b 2
  SCRIPT: HGETDEL h FIELDS 1 a + DELIFEQ k v + MSETEX 1 m v
  SCRIPT: ONCE h$RELEASE DELIFEQ k v
  RUN k SET k v + DELIFEQ k v
  ONCE i$RELEASE HGETDEL h FIELDS 1 b
  LUA: return (pcall(function() return server.REDIS_VERSION end))
  ACL SETUSER app on nopass ~* -@all +@hash +eval +rpush -hsetex
  ACL SETUSER app -vadd
  ACL SETUSER app reset on nopass ~* +@all -@hash +hset +hdel
  app: AUTH app any
  app: SCRIPT: HSET h c 3 + HGETDEL h FIELDS 1 c
  ACL SETUSER app reset -@all +@hash -hgetdel -hgetex -hsetex
  ACL SETUSER app reset -hgetdel
]])

-- ---- changed by format 8

case("field deadlines in a small hash", [[
  HSET h a 1 b 2 ;; HSET plain a 1
  HPEXPIREAT h 4102444800000 FIELDS 1 a
  HINCRBY h a 1
  HINCRBY plain a 1
  HSETEX new PXAT 4102444800000 FIELDS 1 a 1
  HGETEX plain PXAT 4102444800000 FIELDS 1 a
  SCRIPT: HPEXPIRETIME new FIELDS 1 a + HPERSIST new FIELDS 1 a
]])

-- ---- changed by format 9

case("random numbers in a transaction", [[
  SADD s <m# *20>
  MULTI
  SPOP s
  LUA: return math.random(1000000000)
  SPOP s 3
  EXEC
]])

case("random numbers in a handler's scripts", [[
  RUN n EVAL "return math.random(1000000000)" 0 + EVAL "return redis.call('SET', 'n', math.random(1000000000))" 0
]])

case("emptying a small collection that expires", [[
  ZADD z 1 a ;; EXPIRE z 100000 ;; SADD s a ;; EXPIRE s 100000 ;; RPUSH l a ;; EXPIRE l 100000
  ZREMRANGEBYSCORE z 0 1
  SREM s a
  LPOP l
  SELECT 2
  ZADD z 1 a ;; EXPIRE z 100000
  ZREMRANGEBYSCORE z 0 1
]])

case("a write in a restricted user's read-only script", [[
  ACL SETUSER app on nopass ~app:* +@all
  app: AUTH app any
  app: MULTI
  app: SET app:k v
  app: EVAL_RO "return redis.pcall('SORT', 'app:l', 'BY', 'secret:*', 'STORE', 'app:o')" 0
  app: EXEC
]])

-- ---- changed by format 10

case("the keys of options", [[
  ACL SETUSER app on nopass ~app:* ~streams ~store ~results +@all
  GEOADD app:g 1 1 a ;; XADD secret 1-1 f v ;; XGROUP CREATE secret g 0
  app: AUTH app any
  app: SCRIPT: GEORADIUS app:g 1 1 10 km STORE app:o STORE repeated
  app: SCRIPT: GEORADIUS app:g 1 1 10 km STOREDIST store ASC
  app: SCRIPT: XREADGROUP COUNT 1 GROUP g streams streams secret >
]] .. watching("last", "GEORADIUS app:g 1 1 10 km STORE first STORE last"))

case("an ACL rule that revokes a first argument", [[
  ACL SETUSER app +select|1 -select
]])

-- ---- for differences that nobody has intended

local VALUES = [[
  SET k 10 ;; RPUSH l 3 1 2 ;; HSET h b 1 a 2 ;; SADD s c a b ;; SADD i 3 1 2 ;; ZADD z 1 a 2.5 b 3 c ;; PFADD p a
  GEOADD g 13.36 38.11 a 15.08 37.5 b ;; XADD x 1-1 f v ;; XGROUP CREATE x g 0 ;; EXPIRE k 100000
  XREADGROUP GROUP g c STREAMS x >
]]

case("reads in a script that writes", VALUES .. [[
  SCRIPT: GET k + MGET k l + STRLEN k + GETRANGE k -5 1 + GETBIT k 2 + BITPOS k 1 + BITFIELD_RO k GET u4 0 + LCS k k
  SCRIPT: TYPE k + TTL k + PTTL k + EXPIRETIME k + EXISTS k l + TOUCH k + KEYS * + SCAN 0 + DBSIZE + TIME
  SCRIPT: LRANGE l 0 -1 + LINDEX l -1 + LPOS l 2 + LLEN l + SORT l DESC + SORT s ALPHA LIMIT 0 2
  SCRIPT: HGETALL h + HKEYS h + HVALS h + HMGET h a x + HSTRLEN h a + HRANDFIELD h -3 WITHVALUES + HSCAN h 0
  SCRIPT: SMEMBERS s + SMEMBERS i + SMISMEMBER s a x + SUNION s i + SDIFF s i + SINTERCARD 2 s s + SRANDMEMBER s -4
  SCRIPT: ZRANGE z 0 -1 WITHSCORES + ZREVRANGEBYSCORE z 3 (1 + ZCOUNT z 1 2 + ZMSCORE z b x + ZSCAN z 0 + ZUNION 2 z s
  SCRIPT: GEOPOS g a + GEODIST g a b km + GEOHASH g a + GEOSEARCH g FROMMEMBER a BYBOX 400 400 km WITHDIST + PFCOUNT p
  SCRIPT: XRANGE x - "\x2b" + XLEN x + XREAD STREAMS x 0 + XPENDING x g + XINFO STREAM x FULL + XINFO GROUPS x
]])

case("errors in a script that writes", VALUES .. [[
  SCRIPT: INCR l + INCRBY k x + INCRBYFLOAT k inf + SET k v EX 0 + SET k v NX XX + SETBIT k -1 1 + GETEX k EX x + GET
  SCRIPT: EXPIRE k 1 NX XX + RENAME none k + COPY k k + RESTORE k 0 x + SORT s + MOVE k 99 + SCAN x + UNKNOWN
  SCRIPT: LSET l 9 v + LPOP l -1 + LPOS l 1 RANK 0 + LINSERT l x 1 v + LMPOP 0 l LEFT + HSET h f + HINCRBY h a x
  SCRIPT: SPOP s -1 + SINTERCARD 0 s + ZADD z nan a + ZADD z NX XX 1 a + ZRANGEBYSCORE z x y + ZUNIONSTORE o 0 z
  SCRIPT: GEOADD g 200 0 a + PFADD k a + XADD x 1-1 f v + XADD x 0-0 f v + XGROUP CREATE x g 0 + XTRIM x MAXLEN -1
]])

case("every command that writes", commands.every_write)

-- ---- for the first case of the next release

local VERSION = "local has_server = pcall(function() return server.REDIS_VERSION end) "
  .. "return redis.call('RPUSH', 'versions', tostring(redis.REDIS_VERSION), tostring(has_server))"

case("a function that stays loaded", ([[
  FUNCTION LOAD "#!lua name=kept\nredis.register_function('version', function() %s end)"
  FCALL version 0
]]):format(VERSION), { keeps_state = true })

return M
