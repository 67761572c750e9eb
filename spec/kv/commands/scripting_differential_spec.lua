-- Scripts beside the real redis-server: what they return, what they are told, and how they fail. Every byte of every
-- reply is compared, in both protocols.
local lunode = require "spec.support.lunode"
local prng = require "spec.support.prng"
local redis = require "spec.support.redis"
local resp = require "lunode.resp"

-- {words of the command}, or a script without keys.
local WRITTEN = {
  ["what a script returns"] = {
    "return 1", "return 3.99", "return -3.99", "return 1e15", "return 'text'", "return ''", "return 'a\\0b\\r\\n'",
    "return nil", "return", "return true", "return false", "return {}", "return {1, 2, nil, 4}", "return {{{1}}, {}}",
    "return {1.5, '2', true, false, {ok = 'fine'}, {err = 'MY error'}}", "return {ok = 'fine\\r\\nand more'}",
    "return {err = 'My Error\\r\\n'}", "return {err = 'NOCODE'}", "return redis.status_reply('fine')",
    "return redis.error_reply('MY error')", "return redis.error_reply('word')",
    "return redis.error_reply('-MY error')", "return redis.error_reply()", "return redis.status_reply(1)",
    "return {double = 3.25}", "return {double = 10}", "return {double = 1/0}", "return {double = -1/0}",
    "return {double = 1e100}", "return {double = 0.125}", "return {map = {a = 1}}",
    "return {map = {a = {map = {b = 2}}}}", "return {set = {a = true}}",
    "return {big_number = '123456789012345678901234567890'}",
    "return {verbatim_string = {format = 'txt', string = 'some\\r\\ntext'}}",
    "return {verbatim_string = {format = 'x'}}", "return function() end", "return coroutine.create(function() end)",
    "return {1, function() end, 3}", "redis.setresp(3) return true", "redis.setresp(3) return false",
    "redis.setresp(3) return {true, nil, 1}", "return KEYS", "return ARGV",
    { "EVAL", "return {KEYS, ARGV}", "2", "a", "b", "c", "d" }, "local t = {} t[1] = t return 1",
  },
  ["what commands tell a script"] = {
    "redis.call('del', 'k', 'l', 'h', 'z', 's') return redis.call('set', 'k', 'v')", "return redis.call('get', 'k')",
    "return type(redis.call('get', 'none'))", "return redis.call('set', 'k', 'v').ok", "return redis.call('ping').ok",
    "return redis.call('rpush', 'l', 1, 2.5, 1e15, 1e17, 0.1, -0, 100)", "return redis.call('lrange', 'l', 0, -1)",
    "return redis.call('hset', 'h', 'f', 1, 'g', 2)", "return redis.call('hgetall', 'h')",
    "return redis.call('hmget', 'h', 'f', 'x')", "return redis.call('zadd', 'z', 1, 'a', 2.5, 'b')",
    "return redis.call('zrange', 'z', 0, -1, 'withscores')", "return redis.call('zscore', 'z', 'b')",
    "return type(redis.call('lpop', 'none', 2))", "return redis.call('set', 'n', 1, 'xx')",
    "redis.setresp(3) return redis.call('hgetall', 'h')", "redis.setresp(3) return redis.call('hgetall', 'h').map.f",
    "redis.setresp(3) return redis.call('zscore', 'z', 'b')",
    "redis.setresp(3) return type(redis.call('get', 'none'))",
    "redis.setresp(3) return redis.call('zscore', 'z', 'b').double * 2",
    "redis.setresp(3) return redis.call('zrange', 'z', 0, -1, 'withscores')",
    "redis.setresp(3) redis.call('get', 'k') redis.setresp(2) return redis.call('zrange', 'z', 0, -1, 'withscores')",
    "redis.setresp(3) redis.call('sadd', 's', 'x') return redis.call('smembers', 's')",
    "redis.setresp(3) return redis.call('smembers', 's').set.x", "return redis.call('exists', 'k', 'l', 'none')",
    "return {redis.call('incr', 'n'), redis.call('incr', 'n')}", "return redis.call('type', 'l')",
    "return redis.call('type', 'l').ok", "return redis.call('object', 'encoding', 'n')",
    "return redis.call('echo', 1)", "return redis.call('expire', 'k', 100) + redis.call('ttl', 'k')",
    "return redis.call('select', 0)", "return redis.call('dbsize')", "return redis.call('SeT', 'k', 'v')",
    "return redis.call('sort', 'l', 'desc')",
  },
  ["how it fails"] = {
    "error('text')", "error('text', 0)", "error('text', 2)", "error({err = 'MY own'})", "error(5)", "error()",
    "x = 1", "return x", "return x.y", "return ('x')()", "return {} < {}", "return 1 + {}",
    "local a = nil return a.b", "\n\nerror('on line three')", "local function f() error('deep') end f()",
    "return redis.call()", "return redis.pcall()", "return redis.call({})", "return redis.pcall(nil)",
    "return redis.call('nosuch')", "return redis.pcall('nosuch', 1)", "return redis.call('get')",
    "return redis.pcall('get')", "return redis.call('get', 'l')", "return redis.pcall('get', 'l')",
    "return redis.pcall('get', 'l').err", "return {pcall(redis.call, 'get', 'l')}", "return {pcall(error, 'x')}",
    "return {pcall(error, {err = 'a b'})}", "return {pcall(error, {1, 2})}",
    "return {xpcall(function() error('x') end, function(e) return e .. '!' end)}",
    "return {pcall(redis.pcall, 'get', 'l')}", "return redis.call('subscribe', 'c')", "return redis.call('multi')",
    "return redis.call('watch', 'l')", "return redis.call('eval', 'return 1', 0)",
    "return redis.call('config', 'get', 'x')", "return redis.call('incr', 'l')",
    "redis.call('set', 'k', 1) redis.call('incr', 'l')", { "GET", "k" },
    "redis.call('lmove', 'l', 'k', 'left', 'left')", "return redis.pcall('lmove', 'l', 'k', 'left', 'left')",
    { "LRANGE", "l", "0", "-1" }, "redis.setresp(4)", "redis.setresp()", "redis.sha1hex()", "redis.log(1)",
    "redis.log('x', 1)", "redis.log(9, 'x')", "return x x", "return +", "'", "return string.rep()",
    "return ('x'):rep({})", "table.insert(1)", "table.concat({{}})", "return cjson.decode('{')",
    "return cjson.encode(function() end)", "return tonumber({})", "setmetatable(1, {})", "return #5",
    "for i = 1, 'x' do end", "return math.random(0)", "return math.random(2, 1)", "rawset(_G, 'x', 1)",
    "string.x = 1", "table.insert(string, 1)", "setmetatable(_G, {})", "KEYS = 1", "_G.x = 1",
    "return ('x'):find('[a')", "return ('x'):find('%')", "return ('x'):gsub('(x', '')", "return ('x'):gsub('x)', '')",
    "return ('x'):gsub('x', '%2')", "return ('x'):gsub('x', function() return {} end)", "return ('x'):gsub('x', nil)",
  },
  ["its command"] = {
    { "EVAL", "return 1" }, { "EVAL", "return 1", "x" }, { "EVAL", "return 1", "1" }, { "EVAL", "return 1", "-1" },
    { "EVAL", "return 1", "2", "a" }, { "EVALSHA", "nosuch", "0" }, { "EVALSHA", "nosuch", "x" },
    { "EVALSHA", ("a"):rep(40), "0" }, { "EVALSHA", ("a"):rep(40), "x" }, { "SCRIPT", "LOAD", "return 'loaded'" },
    { "EVALSHA", "0c60ad8cdcbf4b40b0b8da9d5b6e1d5c4b8f0a11", "0" }, { "SCRIPT", "EXISTS", "x", ("a"):rep(40) },
    { "SCRIPT", "EXISTS" }, { "SCRIPT", "LOAD" }, { "SCRIPT", "LOAD", "return +" }, { "SCRIPT", "KILL" },
    { "SCRIPT", "FLUSH", "x" }, { "SCRIPT", "FLUSH", "SYNC" }, { "SCRIPT", "FLUSH", "async" }, { "SCRIPT", "nosuch" },
    { "EVAL_RO", "return redis.call('get', 'k')", "0" }, { "EVAL_RO", "return redis.call('set', 'k', 1)", "0" },
    { "EVAL_RO", "return redis.call('publish', 'k', 1)", "0" }, { "EVAL_RO", "#!lua\nreturn 1", "0" },
    "#!lua\nreturn redis.call('set', 'k', 1)", "#!lua flags=no-writes\nreturn redis.call('set', 'k', 1)",
    "#!lua flags=no-writes,allow-oom\nreturn redis.call('get', 'k')", "#!lua flags=nosuch\nreturn 1",
    "#!lua name=x\nreturn 1", "#!python\nreturn 1", "#!lua", "#!lua \nerror('on line two')",
  },
  ["the libraries"] = {
    "return tostring(10 / 2)", "return tostring(0.1 + 0.2)", "return tostring(1e100)", "return unpack({1, 2, 3})",
    "return {unpack({1, 2, 3})}", "return {('a,b,c'):match('(%w),(%w)')}", "return {('abc'):gsub('%w', '%0%0')}",
    "return {('abc'):gsub('(a)(b)', '%2%1')}", "return {('hello world'):find('o w')}",
    "return {('a.b'):find('.', 1, true)}", "return {('key = value'):match('^(%w+)%s*=%s*(%w+)$')}",
    "return {('f(a(b)c)d'):match('%b()')}", "return {('THE (quick) fox'):find('%((%a+)%)')}",
    "return {('abc'):find('b', -1)}", "return {('abc'):find('', 10)}",
    "local t = {} for k, v in ('a=1, b=2'):gmatch('(%w+)=(%w+)') do t[#t + 1] = k .. v end return t",
    "local t = {} for w in ('one two'):gmatch('%a*') do t[#t + 1] = w end return t", "return {('abc'):find('()b()')}",
    "return {('x y'):gsub(' ', {[' '] = '_'})}", "return {('abc'):gsub('', '-')}",
    "return {('aXb'):gsub('%u', string.lower)}", "return {('THE END'):gsub('%f[%a]%a+', 'x')}",
    "return {('aa'):match('(a)%1')}", "return {('abc'):gsub('b', '%%')}",
    "return {('x'):rep(3), ('x'):byte(), ('abc'):sub(-2), ('abc'):reverse(), #'abc'}",
    "return {('a-b'):gsub('-', '+', 1)}", "return string.format('%5.2f|%d|%s|%q|%x', 3.14159, 42, 'x', 'a\\nb', 255)",
    "return {math.floor(-1.5), math.fmod(7, 3)}", "return cjson.encode({1, 2, {a = 1}})", "return cjson.encode({})",
    "return cjson.encode({a = cjson.null, b = 1.5}) ~= nil",
    "return cjson.decode('[1, 2.5, \"x\", null, true, {\"a\": [1]}]')",
    "return cjson.decode('{\"a\": {\"b\": 5}}').a.b", "return cjson.encode({[1000] = 1})",
    "return cmsgpack.pack(1, -1, 127, 128, 255, 256, 65535, 65536, 4294967296)",
    "return cmsgpack.pack(-32, -33, -128, -129, -32768, -32769, -2147483649, 1.5, 0.1, 'x', "
      .. "('x'):rep(40), true, nil, false)",
    "return cmsgpack.pack({1, 2, 3}, {}, {a = 1}, {{{}}}, {[3] = 1})",
    "return cmsgpack.pack(('x'):rep(300), ('x'):rep(70000))",
    "local t = {} for i = 1, 20 do t[i] = i end return cmsgpack.pack(t)", "return cmsgpack.pack()",
    "return {cmsgpack.unpack(cmsgpack.pack({1, {2}}, 'x', 1.5, nil, true, -7, 100000, -100000))}",
    "return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3))}", "return {cmsgpack.unpack_one(cmsgpack.pack(1, 2, 3), 2)}",
    "return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 2)}", "return {cmsgpack.unpack('\\193')}",
    "return {cmsgpack.unpack('\\146')}",
    "local t = {} local u = t for i = 1, 20 do u[1] = {} u = u[1] end return cmsgpack.pack(t)",
    "return struct.pack('>BHILTbhil', 1, 2, 3, 4, 5, -1, -2, -3, -4)", "return struct.pack('<BHI', 1, 2, 3)",
    "return struct.pack('>fds', 1.5, 0.1, 'text')", "return struct.pack('!4bi', 1, 2)",
    "return struct.pack('c2xc0', 'abc', 'def')", "return {struct.unpack('>BHI', '\\1\\0\\2\\0\\0\\0\\3')}",
    "return {struct.unpack('<i3i3', '\\1\\0\\0\\255\\255\\255')}", "return {struct.unpack('Bc0s', '\\3abcdef\\0')}",
    "return {struct.unpack('>d', struct.pack('>d', 2.5))}", "return {struct.size('>BHI'), struct.size('!8Bd')}",
    "return struct.size('s')", "return struct.size('c0')", "return struct.size('i100')", "return struct.pack('y', 1)",
    "return struct.unpack('I', 'x')",
    "return {bit.band(255, 15), bit.bor(1, 2), bit.bxor(3, 1), bit.lshift(1, 4), bit.tobit(-1)}",
    "return {bit.tohex(255), bit.rshift(-1, 28), bit.arshift(-16, 2), bit.bnot(0), bit.bswap(1)}",
    "return redis.sha1hex('abc')", "local t = {3, 1, 2} table.sort(t) return t",
    "local t = {1, 2, 3} table.remove(t, 1) table.insert(t, 1, 9) return t",
    "local t = {} for i, v in ipairs({5, 6}) do t[i] = v end return t",
    "return {select('#', 1, nil), select(2, 1, 2, 3)}",
    "return redis.REDIS_VERSION_NUM >= 0x070000 and redis.LOG_WARNING",
    "return {redis.breakpoint(), redis.replicate_commands()}",
    "local s = 0 for k, v in pairs({a = 1, b = 2, 3}) do s = s + v end return s", "return type(next({}))",
    "local f = coroutine.wrap(function(a) local b = coroutine.yield(a + 1) return b * 2 end) return {f(1), f(10)}",
    "return loadstring('return 1 + 1')()", "return {type(loadstring('x x')), (select(2, loadstring('x x')))}",
    "return tostring(nil)", "return {tonumber('0x10'), tonumber('z', 36), tonumber(' 5 ')}",
    "return 2^53 == 2^53 + 1 and 7 or 8", "return 10 % 3",
  },
}

local function words_of(case)
  return type(case) == "table" and case or { "EVAL", case, "0" }
end

local function quote(bytes)
  return ("%q"):format(bytes):gsub("\\\n", "\\n")
end

local function compare(clients, case)
  local words = words_of(case)
  local theirs, ours = clients[1]:raw(words), clients[2]:raw(words)
  if theirs ~= ours then
    error(("%s\nredis-server: %s\nthe node:     %s"):format(table.concat(words, " "), quote(theirs), quote(ours)), 0)
  end
end

local fresh_client = lunode.shared_kv()

-- Two clients, of redis-server and of the node.
local function connect(protocol)
  local clients = { redis.reference({ "--databases", "1" }):client(), fresh_client() }
  for _, client in ipairs(clients) do
    client:call("SCRIPT", "FLUSH")
    client:call("HELLO", tostring(protocol))
  end
  return clients
end

for _, protocol in ipairs { 2, 3 } do
  describe(("beside redis-server, with RESP%d"):format(protocol), function()
    for what, cases in pairs(WRITTEN) do
      it("it is the same: " .. what, function()
        local clients, failures = connect(protocol), {}
        compare(clients, { "RPUSH", "l", "1", "2" })
        for _, case in ipairs(cases) do
          local ok, err = pcall(compare, clients, case)
          failures[#failures + 1] = not ok and err or nil
        end
        assert(#failures == 0, table.concat(failures, "\n"))
      end)
    end
  end)
end

-- ---------------------------------------------------------------- generated scripts

local ATOMS = {
  "1", "-7", "2.75", "1e15", "'x'", "''", "'a b'", "true", "false", "nil", "KEYS[1]", "ARGV[2]", "#KEYS", "{}",
  "{ok = 'fine'}", "{err = 'MY own'}", "redis.call('get', 'k')", "redis.call('get', 'none')", "redis.pcall('get', 'l')",
  "redis.call('lrange', 'l', 0, -1)", "redis.call('incr', 'n')", "redis.call('hgetall', 'h')", "redis.pcall('nosuch')",
  "redis.call('hincrby', 'h', 'f', 2)", "redis.call('rpush', 'l', ARGV[1])", "redis.call('zadd', 'z', 1.5, 'm')",
  "redis.call('zscore', 'z', 'm')", "redis.pcall('incr', 'l')", "redis.pcall('lmove', 'l', 'k', 'left', 'left')",
  "redis.call('sadd', 's', ARGV[1])", "redis.call('smembers', 's')", "redis.call('type', 'l')",
}

local function expression(chance, depth)
  if depth == 0 or chance:odds(0.4) then
    return chance:pick(ATOMS)
  end
  local list = {}
  for i = 1, chance:int(0, 4) do
    list[i] = expression(chance, depth - 1)
  end
  return "{" .. table.concat(list, ", ") .. "}"
end

local function statement(chance, depth)
  local kind = depth > 0 and chance:int(1, 6) or 1
  if kind == 2 then
    return ("for i = 1, %d do %s end"):format(chance:int(1, 3), statement(chance, depth - 1))
  elseif kind == 3 then
    return ("if %s then %s end"):format(expression(chance, 0), statement(chance, depth - 1))
  elseif kind == 4 then
    return ("pcall(function() %s end)"):format(statement(chance, depth - 1))
  elseif kind == 5 and chance:odds(0.3) then
    return ("if #KEYS == %d then error('deep') end"):format(chance:int(1, 4))
  elseif kind == 6 and chance:odds(0.3) then
    return "redis.call('incr', 'l')"
  end
  return ("v = {v, %s}"):format(expression(chance, 1))
end

local function generate(chance)
  local lines = { "local v", chance:odds(0.2) and "redis.setresp(3)" or nil }
  for _ = 1, chance:int(0, 4) do
    lines[#lines + 1] = statement(chance, 3)
  end
  lines[#lines + 1] = chance:odds(0.5) and "return v" or "return " .. expression(chance, 3)
  return table.concat(lines, "\n")
end

describe("beside redis-server", function()
  it("generated scripts have the same replies, and leave the same", function()
    local clients = connect(2)
    local chance = prng.new(7)
    for _ = 1, 600 do
      if chance:odds(0.02) then
        compare(clients, { "FLUSHALL" })
        compare(clients, { "SET", "k", "v" })
        compare(clients, { "RPUSH", "l", "1" })
      end
      compare(clients, { "EVAL", generate(chance), "2", "a", "b", "c", tostring(chance:int(1, 99)) })
    end
    for _, words in ipairs { { "LRANGE", "l", "0", "-1" }, { "GET", "n" }, { "HGETALL", "h" }, { "DBSIZE" } } do
      compare(clients, words)
    end
    assert.equal("PONG", resp.decode(clients[2]:raw { "PING" }).ok)
  end)
end)
