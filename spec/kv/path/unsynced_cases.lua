-- The commands of unsynced_spec.lua, as lines of words. A semicolon separates the commands of a pipeline, and "^" is a
-- space within a word. The spec replaces SHA, LIBRARY, OTHER_LIBRARY, FUNCTIONS and PAYLOAD. The keys `new` and
-- `absent` do not exist, and no write changes `other` or `absent`.

local M = {}

local function lines(text)
  local list = {}
  for line in text:gmatch "[^|\n]+" do
    list[#list + 1] = line:match "%S.*%S"
  end
  return list
end

M.SCRIPT = "return^redis.call('incr','text')"
M.LIBRARY = "#!lua name=lib\nredis.register_function('bump', function() return redis.call('incr', 'text') end)\n"
  .. "redis.register_function { function_name = 'peek', flags = { 'no-writes' }, "
  .. "callback = function() return redis.call('get', 'text') end }"
M.OTHER_LIBRARY = "#!lua name=second\nredis.register_function('nothing', function() end)"

-- The state before each write.
M.FIXTURE = table.concat(lines([[
  FLUSHALL | FUNCTION FLUSH | SCRIPT FLUSH | FUNCTION LOAD LIBRARY | SCRIPT LOAD ]] .. M.SCRIPT .. [[ |
  SET other 1 | SET text 10 | SET timed 1 EXAT 4102444800 | RPUSH list 1 2 3 | SADD set a b | ZADD zset 1 a 2 b
  HSET hash f 1 g 2 | HEXPIREAT hash 4102444800 FIELDS 1 g | GEOADD geo 13 38 a 14 38 b | PFADD hll a
  XADD stream 1-1 f v | XADD stream 2-1 f v | XGROUP CREATE stream group 0
  XREADGROUP GROUP group ann COUNT 1 STREAMS stream > | ACL SETUSER limited reset on nopass +@read ~text ~other
]]), ";")

-- Writes after which only reads of their keys have to wait.
M.WRITES = lines([[
  APPEND text x | BITFIELD text SET u8 0 1 | BITOP NOT new text | DECR text | DECRBY text 2 | GETDEL text
  GETEX text EX 100 | GETSET text x | INCR text | INCRBY text 2 | INCRBYFLOAT text 0.5 | MSET new 1 text 2
  MSETEX 2 new 1 text 2 EX 100 | MSETNX spare 1 new 1 | PSETEX text 100000 x | SET text x | SET new x
  SETBIT text 1 1 | SETEX text 100 x | SETNX new x | SETRANGE text 1 x | DELEX text IFEQ 10 | DELIFEQ text 10
  COPY text new | COPY text text DB 1 | DEL spare text | UNLINK list | EXPIRE text 100 | EXPIRE text -1
  EXPIREAT text 4102444800 | PEXPIRE text 100000 | PEXPIREAT text 4102444800000 | PERSIST timed | MOVE text 1
  RENAME text new | RENAMENX list new | RESTORE new 0 PAYLOAD | SORT list STORE new
  BLMOVE list new LEFT LEFT 0 | BLMPOP 0 2 new list LEFT | BLPOP new list 0 | BRPOP new list 0 | BRPOPLPUSH list new 0
  LINSERT list BEFORE 1 x | LMOVE list new LEFT LEFT | LMPOP 2 new list LEFT | LPOP list | LPUSH list x | LPUSHX list x
  LREM list 0 1 | LSET list 0 x | LTRIM list 1 1 | RPOP list | RPOPLPUSH list new | RPUSH list x | RPUSHX list x
  HDEL hash f | HEXPIRE hash 100 FIELDS 1 f | HEXPIREAT hash 4102444800 FIELDS 1 f | HGETDEL hash FIELDS 1 f
  HGETEX hash EX 100 FIELDS 1 f | HINCRBY hash f 1 | HINCRBYFLOAT hash f 0.5 | HMSET hash f x | HPERSIST hash FIELDS 1 g
  HPEXPIRE hash 100000 FIELDS 1 f | HPEXPIREAT hash 4102444800000 FIELDS 1 f | HSET hash f x
  HSETEX hash EX 100 FIELDS 1 f x | HSETNX hash n x
  SADD set c | SDIFFSTORE new set | SINTERSTORE new set | SMOVE set new a | SPOP set | SREM set a | SUNIONSTORE new set
  BZMPOP 0 2 new zset MIN | BZPOPMAX new zset 0 | BZPOPMIN new zset 0 | ZADD zset 0 c | ZDIFFSTORE new 1 zset
  ZINCRBY zset 5 a | ZINTERSTORE new 1 zset | ZMPOP 2 new zset MIN | ZPOPMAX zset | ZPOPMIN zset
  ZRANGESTORE new zset 0 -1 | ZREM zset a | ZREMRANGEBYLEX zset - + | ZREMRANGEBYRANK zset 0 0
  ZREMRANGEBYSCORE zset 1 1 | ZUNIONSTORE new 1 zset
  GEOADD geo 15 38 a | GEORADIUS geo 13 38 500 km STORE new | GEORADIUSBYMEMBER geo a 500 km STOREDIST new
  GEOSEARCHSTORE new geo FROMMEMBER a BYRADIUS 500 km | PFADD hll b | PFCOUNT hll | PFMERGE new hll
  XACK stream group 1-1 | XADD stream 3-1 f v | XAUTOCLAIM stream group bob 0 0 | XCLAIM stream group bob 0 1-1
  XDEL stream 1-1 | XGROUP CREATE new group 0 MKSTREAM | XGROUP CREATECONSUMER stream group bob
  XGROUP DELCONSUMER stream group ann | XGROUP DESTROY stream group | XGROUP SETID stream group 0
  XREADGROUP GROUP group bob STREAMS stream > | XSETID stream 9-1 | XTRIM stream MAXLEN 1
  MULTI; SET text x; LPOP list; EXEC | ONCE id INCR text | SELECT 1; SET text x; SELECT 0
  EVAL ]] .. M.SCRIPT .. [[ 0 | EVALSHA SHA 0 | FCALL bump 0 | UNDECLARED spare
]])

-- Writes after which any read may have to wait.
M.WIDE_WRITES = lines [[
  FLUSHALL | FLUSHDB | SWAPDB 0 1 | FUNCTION DELETE lib | FUNCTION FLUSH | FUNCTION RESTORE FUNCTIONS REPLACE
  FUNCTION LOAD OTHER_LIBRARY | SCRIPT FLUSH | SCRIPT LOAD return^1
  ACL SETUSER limited ~list
  CONFIG SET appendfsync no; MULTI; SET text x; CONFIG SET appendfsync always; EXEC
]]

local LONG_MGET = "MGET" .. (" absent"):rep(70)

-- Reads that must not wait for a write to another key. Commands before a semicolon prepare the connection.
M.PASSING_READS = lines([[
  GET other | MGET absent other | EXISTS absent other | AUTH limited x; GET other | ]] .. LONG_MGET .. " other")

M.READS = lines([[
  GET text | GET new | MGET other text | MGET other new | EXISTS other new | EXISTS text list | TYPE new | TOUCH new
  SELECT 1; GET text | AUTH limited x; GET text | AUTH limited x; LLEN list | ]] .. LONG_MGET .. [[ text
  BITCOUNT text | BITFIELD_RO text GET u8 0 | BITPOS text 1 | GETBIT text 1 | GETRANGE text 0 -1 | LCS other text
  STRLEN text | SUBSTR text 0 -1 | GET hll | EXPIRETIME timed | PEXPIRETIME text | PTTL text | TTL text
  DBSIZE | DUMP stream | KEYS * | RANDOMKEY | SCAN 0 | LOLWUT | MEMORY USAGE stream | OBJECT ENCODING text
  OBJECT FREQ text | OBJECT IDLETIME text | OBJECT REFCOUNT new | SORT_RO list | SORT_RO set BY nosort GET text*
  EVAL_RO return^redis.call('get','text') 1 other | EVALSHA_RO SHA 1 other | FCALL_RO peek 1 other | PEEK other
  FUNCTION DUMP | FUNCTION LIST | FUNCTION STATS | SCRIPT EXISTS SHA
  GEODIST geo a b | GEOHASH geo a | GEOPOS geo a | GEORADIUS_RO geo 13 38 50 km | GEORADIUSBYMEMBER_RO geo a 99 km
  GEOSEARCH geo FROMLONLAT 13 38 BYRADIUS 50 km
  HEXISTS hash f | HEXPIRETIME hash FIELDS 2 f g | HGET hash f | HGETALL hash | HKEYS hash | HLEN hash | HMGET hash f
  HPEXPIRETIME hash FIELDS 2 f g | HPTTL hash FIELDS 1 f | HRANDFIELD hash 9 | HSCAN hash 0 | HSTRLEN hash f
  HTTL hash FIELDS 1 f | HVALS hash | LINDEX list 0 | LLEN list | LPOS list 2 | LRANGE list 0 -1
  SCARD set | SDIFF set new | SINTER set new | SINTERCARD 2 set new | SISMEMBER set a | SMEMBERS set | SMISMEMBER set a
  SRANDMEMBER set 9 | SSCAN set 0 | SUNION absent new
  XINFO CONSUMERS stream group | XINFO GROUPS stream | XINFO STREAM stream | XLEN stream | XPENDING stream group
  XRANGE stream - + | XREAD STREAMS stream 0 | XREVRANGE stream + -
  ZCARD zset | ZCOUNT zset 0 1 | ZDIFF 2 zset new | ZINTER 2 zset new | ZINTERCARD 2 zset new | ZLEXCOUNT zset - +
  ZMSCORE zset a | ZRANDMEMBER zset 9 | ZRANGE zset 0 -1 | ZRANGEBYLEX zset - + | ZRANGEBYSCORE zset 0 9 | ZRANK zset b
  ZREVRANGE zset 0 -1 | ZREVRANGEBYLEX zset + - | ZREVRANGEBYSCORE zset 9 0 | ZREVRANK zset a | ZSCAN zset 0
  ZSCORE zset a | ZUNION 2 absent new | INFO keyspace | ACL GETUSER limited
]])

return M
