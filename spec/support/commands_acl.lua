-- The exchanges of spec/kv/commands/fixed_differential_spec.lua about users and what they may do. As
-- spec.support.commands_fixed reads them: {what it is about, its lines}. Each ends without users of its own.

return {
  { "rules, and what is wrong with them", [[
    ACL LIST
    ACL USERS
    ACL SETUSER x on >pw -@all +@read -hget ~a* %R~b* %W~c* %rw~d &c* (~z* +set)
    ACL LIST
    ACL GETUSER x
    ~ HELLO 3
    ACL GETUSER x
    ~ HELLO 2
    ACL SETUSER x resetkeys resetchannels <pw nopass +@all
    ACL LIST
    ACL SETUSER x reset
    ACL GETUSER x
    ACL SETUSER x on skip-sanitize-payload ~* allchannels +@all -@dangerous clearselectors
    ACL LIST
    ACL SETUSER x ~a
    ACL SETUSER x &a
    ACL SETUSER x +nope
    ACL SETUSER x -@nope
    ACL SETUSER x +config|nope
    ACL SETUSER x +config|get|x
    ACL SETUSER x +config|
    ACL SETUSER x #12
    ACL SETUSER x <pw
    ACL SETUSER x nothing
    ACL SETUSER x %~a
    ACL SETUSER x %x~a
    ACL SETUSER x (~a
    ACL SETUSER x (~a +get )
    ACL SETUSER x "" +select|0
    ACL SETUSER "a b"
    ACL SETUSER
    ACL GETUSER nobody
    ACL DELUSER default
    ACL DELUSER x nobody
    ACL NOPE
  ]] },

  { "users that a transaction changes", unsharded = "ACL in a transaction", [[
    MULTI
    ACL SETUSER x on >pw ~a* +get
    ACL SETUSER x %R~b*
    ACL SETUSER x +nope
    ACL SETUSER x (~a
    ACL SETUSER "a b"
    ACL LIST
    ACL LOAD
    ACL DELUSER default
    ACL DELUSER nobody
    SET a 1
    EXEC
    w: AUTH x pw
    w: GET a
    w: AUTH default any
    MULTI
    ACL SETUSER default -get
    ACL SETUSER default resetkeys ~b*
    ACL GETUSER default
    ACL SETUSER default ~* +@all
    ACL DELUSER x
    EXEC
    ACL LIST
    MULTI
    ACL SETUSER
    EXEC
    DEL a
  ]] },

  { "what users may do", unsharded = "SELECT, keys in several slots", [[
    ACL SETUSER x on >pw -@all +@read +@write -hget +config|get +select|1 +@pubsub +multi +exec +sort
    ACL SETUSER x ~a* %R~b* %W~c* &ch*
    w: AUTH x no
    w: AUTH x pw
    w: GET a
    w: GET b
    w: GET c
    w: GET zz
    w: SET a 1
    w: SET b 1
    w: SET c 1
    w: STRLEN b
    w: STRLEN c
    w: EXISTS b zz
    w: COPY b c
    w: COPY c b
    w: HGET a f
    w: CONFIG GET port2
    w: CONFIG SET port2 1
    w: SELECT 1
    w: SELECT 0
    w: PING
    w: PUBLISH ch1 x
    w: PUBLISH other x
    w: PSUBSCRIBE ch*
    w: PUNSUBSCRIBE ch*
    w: PSUBSCRIBE ch1*
    w: SUBSCRIBE ch1
    w: UNSUBSCRIBE ch1
    w: MGET a zz
    w: SORT a BY c*
    w: SORT a BY nosort GET b*
    w: SORT a BY nosort
    w: SORT a FOO GET b*
    w: MULTI
    w: SET a 2
    w: SET zz 2
    w: EXEC
    w: MULTI
    w: SET a 2
    w: EXEC
    w: NOPE
    w: ACL WHOAMI
    w: RESET
    w: ACL WHOAMI
    ACL DRYRUN x GET a
    ACL DRYRUN x GET zz
    ACL DRYRUN x HGET a f
    ACL DRYRUN x PUBLISH d x
    ACL DRYRUN x GET
    ACL DRYRUN x NOPE
    ACL DRYRUN y GET a
    ACL DELUSER x
  ]] },

  { "scripts, which do what their caller may", unsharded = "undeclared keys", [[
    ACL SETUSER x on nopass +@all -get ~a*
    w: AUTH x any
    w: EVAL "return redis.pcall('set', KEYS[1], '1')" 1 a
    w: EVAL "return redis.pcall('set', 'b', '1')" 0
    w: EVAL "return redis.pcall('get', 'a')" 0
    w: EVAL "redis.call('set', 'a', '7'); redis.pcall('set', 'b', '7'); return redis.call('strlen', 'a')" 0
    w: EVAL "return 1" 1 b
    w: EVAL "return redis.pcall('sort', 'al', 'by', 'b*')" 0
    w: EVAL "return redis.pcall('sort_ro', 'al', 'get', 'b*')" 0
    w: EVAL_RO "return redis.pcall('get', 'a')" 0
    w: MULTI
    w: EVAL "return {redis.call('incr', 'a'), redis.pcall('incr', 'b')}" 0
    w: EXEC
    GET a
    GET b
    w: RESET
    ACL DELUSER x
  ]] },

  { "users that change while they are here", [[
    ACL SETUSER x on nopass +@all ~* &*
    ~ w: HELLO 2 AUTH x any
    w: GET a
    ACL SETUSER x -get
    w: GET a
    ACL SETUSER x off
    w: SET a 1
    v: AUTH x any
    ACL SETUSER x on resetchannels &news
    v: AUTH x any
    w: SUBSCRIBE news
    ACL SETUSER x resetchannels &old
    w: x
    u: AUTH default any
    ACL SETUSER default -get
    ACL LIST
    ACL WHOAMI
    GET a
    ACL SETUSER default +@all
    GET a
    ACL DELUSER x
    v: x
  ]] },

  { "CAT, GENPASS, LOG, LOAD, SAVE", [[
    ACL CAT
    ACL CAT nope
    ACL CAT a b
    ACL GENPASS 0
    ACL GENPASS 4097
    ACL GENPASS x
    ACL LOG RESET
    ACL LOG
    ACL LOG x
    ACL LOAD
    ACL SAVE
  ]] },
}
