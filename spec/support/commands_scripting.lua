-- The exchanges of spec/kv/commands/fixed_differential_spec.lua about the commands that run and keep scripts. What
-- scripts say and are told, spec/kv/commands/scripting_differential_spec.lua has.
--
-- luacheck: no max line length
return {
  { "function names are case-insensitive", [[
    FUNCTION LOAD "#!lua name=a\nredis.register_function('Hello', function() return 1 end)"
    FCALL hello 0
    FCALL HELLO 0
    FCALL Hello 0
    FUNCTION LOAD "#!lua name=b\nredis.register_function('hELLO', function() return 2 end)"
    FUNCTION LOAD REPLACE "#!lua name=a\nredis.register_function('hELLO', function() return 3 end)"
    FCALL Hello 0
    FUNCTION DELETE a
    FCALL hello 0
  ]] },

  { "redis.acl_check_cmd", [[
    EVAL "return {redis.acl_check_cmd('set', 'a', 1), redis.acl_check_cmd('config', 'get', 'port')}" 0
    EVAL "return redis.acl_check_cmd()" 0
    EVAL "return redis.acl_check_cmd('nosuch')" 0
    EVAL "return redis.acl_check_cmd('get', {})" 0
    ACL SETUSER x on nopass +eval +ping +get +publish ~a &news
    x: AUTH x any
    x: EVAL "return {redis.acl_check_cmd('get', 'a'), redis.acl_check_cmd('get', 'b')}" 0
    x: EVAL "return {redis.acl_check_cmd('set', 'a', 1), redis.acl_check_cmd('config', 'get', 'port')}" 0
    x: EVAL "return {redis.acl_check_cmd('publish', 'news', 1), redis.acl_check_cmd('publish', 'other', 1)}" 0
  ]] },

  { "scripts by their text and by their SHA1", unsharded = "only one group caches an EVAL", [[
    EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
    EVAL "return 1" 0
    EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
    EVALSHA_RO E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0
    EVAL_RO "return redis.call('get', KEYS[1])" 1 a
    EVAL "return redis.call('set', KEYS[1], ARGV[1])" 1 a b
    EVAL_RO "return redis.call('get', KEYS[1])" 1 a
    SCRIPT LOAD "return 2"
    SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db 7f923f79fe76194c868d7e1d0820de36700eb649 x
    SCRIPT KILL
    SCRIPT FLUSH
    SCRIPT FLUSH ASYNC
    SCRIPT FLUSH SYNC
    SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db
    EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
  ]] },
  { "scripts in a transaction, and transactions that watch what they write", unsharded = "undeclared keys", [[
    MULTI
    SET a 1
    EVAL "return redis.call('incr', 'a')" 0
    EVAL "redis.call('incr', 'a') error('no')" 0
    EVALSHA nosuch 0
    EVAL "return 1"
    EXEC
    MULTI
    SET a 1
    EVAL "return redis.call('incr', 'a')" 0
    EVAL "redis.call('incr', 'a') error('no')" 0
    EVALSHA nosuch 0
    EXEC
    GET a
    w: WATCH a
    EVAL "redis.call('incr', 'a')" 0
    w: MULTI
    w: EXEC
    w: WATCH a
    EVAL "redis.call('get', 'a')" 0
    w: MULTI
    w: EXEC
  ]] },
  { "those who wait for what a script writes, and listen to what it publishes", unsharded = "undeclared keys", [[
    w: > BLPOP l 0
    s: SUBSCRIBE c
    EVAL "redis.call('publish', 'c', 'hello') return redis.call('rpush', 'l', 1, 2)" 0
    w: <
    s: <
    LRANGE l 0 -1
  ]] },
  { "functions", unsharded = "FUNCTION LOAD in a transaction", [[
    FUNCTION FLUSH
    FUNCTION LOAD "#!lua name=lib\nredis.register_function('f', function(keys, args) return {keys, args} end)"
    FUNCTION LOAD "#!lua name=lib\nredis.register_function('f', function(keys, args) return {keys, args} end)"
    FUNCTION LOAD REPLACE "#!lua name=lib\nredis.register_function{function_name='r', description='reads', flags={'no-writes'}, callback=function(keys) return redis.call('get', keys[1]) end}"
    FCALL f 0
    SET k v
    FCALL r 1 k
    FCALL_RO r 1 k
    FUNCTION LIST
    FUNCTION LIST LIBRARYNAME l*
    FUNCTION LIST LIBRARYNAME x*
    FUNCTION LIST WITHCODE
    FUNCTION STATS
    FUNCTION LOAD "#!lua name=other\nredis.register_function('r', function() end)"
    MULTI
    FUNCTION LOAD REPLACE "#!lua name=lib\nredis.register_function('s', function(keys, args) return redis.call('set', keys[1], args[1]) end)"
    FCALL s 1 k w
    FUNCTION DELETE lib
    FCALL s 1 k x
    EXEC
    GET k
    FUNCTION DELETE lib
    FUNCTION LOAD "#!lua name=lib\nredis.register_function('f', function(keys, args) return {keys, args} end)"
    FUNCTION DELETE lib
    FUNCTION LIST
    FUNCTION KILL
  ]] },
  { "functions of Redis, dumped and restored", [[
    FUNCTION FLUSH
    FUNCTION DUMP
    FUNCTION RESTORE "\xf5\xc3@Y@y\x1f#!lua\x20name=sent\x0aredis.register_f\x0eunction(\x22far\x22,\x20\xe0\x00\x0f\x11keys,\x20args)\x20return`\x0c\x05\x5b1\x5d\x20..\xe0\x16\x0a\x04end)\x0a\x0a\x00\x13\x99\xc9`X\x14\xe8\xb8"
    FCALL far 0 xy
    FUNCTION RESTORE "\xf5\xc3@Y@y\x1f#!lua\x20name=sent\x0aredis.register_f\x0eunction(\x22far\x22,\x20\xe0\x00\x0f\x11keys,\x20args)\x20return`\x0c\x05\x5b1\x5d\x20..\xe0\x16\x0a\x04end)\x0a\x0a\x00\x13\x99\xc9`X\x14\xe8\xb8"
    FUNCTION RESTORE "\xf5\xc3@Y@y\x1f#!lua\x20name=sent\x0aredis.register_f\x0eunction(\x22far\x22,\x20\xe0\x00\x0f\x11keys,\x20args)\x20return`\x0c\x05\x5b1\x5d\x20..\xe0\x16\x0a\x04end)\x0a\x0a\x00\x13\x99\xc9`X\x14\xe8\xb8" APPEND
    FUNCTION RESTORE "\xf5\xc3@Y@y\x1f#!lua\x20name=sent\x0aredis.register_f\x0eunction(\x22far\x22,\x20\xe0\x00\x0f\x11keys,\x20args)\x20return`\x0c\x05\x5b1\x5d\x20..\xe0\x16\x0a\x04end)\x0a\x0a\x00\x13\x99\xc9`X\x14\xe8\xb8" REPLACE
    FUNCTION RESTORE "\xf59#!lua\x20name=s\x0aredis.register_function(\x22f\x22,\x20function()\x20end)\x0a\x00q\xa2\xe1\xf0\xaa\x8a\xf3\xb0" APPEND
    FUNCTION STATS
    FUNCTION RESTORE "\xf59#!lua\x20name=s\x0aredis.register_function(\x22f\x22,\x20function()\x20end)\x0a\x00q\xa2\xe1\xf0\xaa\x8a\xf3\xb0" FLUSH
    FUNCTION LIST WITHCODE
    FUNCTION RESTORE "x\xf59#!lua\x20name=s\x0aredis.register_function(\x22f\x22,\x20function()\x20end)\x0a\x00q\xa2\xe1\xf0\xaa\x8a\xf3\xb0" FLUSH
    FUNCTION RESTORE x FLUSH
    FUNCTION RESTORE x MERGE
    FUNCTION RESTORE x FLUSH x
    FUNCTION FLUSH SYNC
    FUNCTION FLUSH ASYNC
    FUNCTION FLUSH NOW
    FUNCTION FLUSH SYNC x
    FUNCTION LIST
  ]] },
}
