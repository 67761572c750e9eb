-- ctx:call: commands that are made of others.
local command = require "lunode.kv.command"
local commands = require "spec.support.commands"
local fake_node = require "spec.kv.fake_node"
local resp = require "lunode.resp"

-- SPEC.EACH (count name argument…)…: calls them one after the other; replies as resp.encode has them.
local function each(ctx, args)
  local replies, at = {}, 1
  while at <= #args do
    local count = math.tointeger(args[at])
    local ok, value = pcall(ctx.call, ctx, table.unpack(args, at + 1, at + count))
    replies[#replies + 1] = resp.encode(value == nil and resp.null or value)
    assert(ok or type(value) ~= "string", value) -- a mistake
    at = at + count + 1
  end
  return replies
end

local function fail_at_the_end(ctx, args)
  each(ctx, args)
  error(resp.error("ENOUGH of this"), 0)
end

local function add(name, options)
  if not command.find(name) then
    command.command(name, options)
  end
end

add("SPEC.EACH", { arity = -1, variadic = true, flags = { "write" }, run = each })
add("SPEC.FAIL", { arity = -1, variadic = true, flags = { "write" }, run = fail_at_the_end })
add("SPEC.READ", { arity = -1, variadic = true, flags = { "readonly" }, run = each })

local CHANCE = {
  spop = true, srandmember = true, hrandfield = true, zrandmember = true, randomkey = true, lolwut = true,
}

local function is_callable(name, args)
  local entry = command.find(name)
  if entry and not entry.direct and args[1] then
    entry = command.subcommand(entry, args[1])
  end
  return entry and (entry.write or entry.reads) and not entry.blocks and not entry.arrive
end

-- The commands of a generated sequence that can be called.
local function words_of(seed, with_chance)
  local list = {}
  for _, step in ipairs(commands.sequence(seed)) do
    for _, words in ipairs(step) do
      local callable = is_callable(words[1], table.move(words, 2, #words, 1, {}))
      if callable and (with_chance or not CHANCE[words[1]:lower()]) then
        list[#list + 1] = words
      end
    end
  end
  return list
end

local function flat(list)
  local args = {}
  for _, words in ipairs(list) do
    args[#args + 1] = tostring(#words)
    table.move(words, 1, #words, #args + 1, args)
  end
  return args
end

-- Within a command, members of a small set may stand in another order than behind it.
local UNORDERED = { smembers = true, sunion = true, sinter = true, sdiff = true }

local function bytes_of(reply)
  local bytes = {}
  for byte in reply:gmatch "." do
    bytes[#bytes + 1] = byte
  end
  table.sort(bytes)
  return table.concat(bytes)
end

-- The DUMP of a set would show that order too.
local function contents(client, key)
  local members = client("SMEMBERS", key) -- an error for any other type
  table.sort(members)
  return { ttl = client("PTTL", key), value = members[1] and members or client("DUMP", key) }
end

local function digest(node)
  local rows = {}
  for key, value in node.db.store:scan("", nil) do
    rows[#rows + 1] = ("%q = %q"):format(key, value)
  end
  return table.concat(rows, "\n")
end

describe("a command that calls others", function()
  local node, client

  before_each(function()
    node = fake_node.new()
    client = node:client()
  end)

  after_each(function()
    node:close()
  end)

  it("may publish", function()
    local listener = node:client()
    listener("SUBSCRIBE", "news")
    assert.same({ ":1\r\n" }, client("SPEC.EACH", "3", "PUBLISH", "news", "hello"))
    assert.same({ "message", "news", "hello" }, listener:reply())
  end)

  it("gets their replies, and leaves the same keys as if a client had sent them", function()
    for seed = 1, os.getenv "LUNODE_FULL" == "1" and 400 or 25 do
      local other = fake_node.new()
      local direct, list = other:client(), words_of(seed)
      assert.is_true(#list > 5)
      local replies = client("SPEC.EACH", flat(list))
      for i, words in ipairs(list) do
        direct:send(table.unpack(words))
        local expected = direct.conn.output:gsub("%*%-1\r\n", "$-1\r\n") -- there is one nil
        if UNORDERED[words[1]:lower()] then
          expected, replies[i] = bytes_of(expected), bytes_of(replies[i])
        end
        assert.equal(expected, replies[i], ("seed %d, command %d: %s"):format(seed, i, table.concat(words, " ")))
        direct.conn.output = ""
      end
      node:finish_turn()
      other:finish_turn()
      assert.equal(client("DBSIZE"), direct("DBSIZE"))
      for _, key in ipairs(direct("KEYS", "*")) do
        assert.same(contents(direct, key), contents(client, key), ("seed %d, key %q"):format(seed, key))
      end
      other:close()
      node:close()
      node = fake_node.new() -- SWAPDB may have given its databases other places, and so their keys another order
      client = node:client()
    end
  end)

  it("leaves the same in a replay: chance, time, and whatever its client's replies are like", function()
    local chances = 0
    for seed = 1, 20 do
      client("HELLO", seed % 2 == 0 and "3" or "2")
      local list = words_of(seed, true)
      for _, words in ipairs(list) do
        chances = chances + (CHANCE[words[1]:lower()] and 1 or 0)
      end
      client("SPEC.EACH", flat(list))
      client("SPEC.EACH", flat { { "SADD", "drawn", "a", "b", "c", "d" }, { "SPOP", "drawn" }, { "SPOP", "drawn" } })
      node:advance(1000)
    end
    assert.is_true(chances > 10)
    local replayed = node:replay()
    assert.equal(digest(node), digest(replayed))
    replayed:close()
  end)

  it("takes with it what they wrote where it fails", function()
    for seed = 1, 20 do
      client("SPEC.EACH", flat(words_of(seed)))
      node:finish_turn()
      local before = digest(node)
      assert.equal("ENOUGH of this", client:err("SPEC.FAIL", flat(words_of(seed + 1000))))
      node:finish_turn()
      assert.equal(before, digest(node), "seed " .. seed)
    end
  end)

  it("without the flag write, is refused a command that would write, and leaves the store's digest alone", function()
    local outcome
    add("SPEC.TRY", { arity = -2, variadic = true, flags = { "readonly" }, run = function(ctx, args)
      outcome = { pcall(ctx.call, ctx, table.unpack(args)) }
    end })
    local function check(words)
      local what, before = table.concat(words, " "):sub(1, 200), node.db.store:digest()
      client("SPEC.TRY", words)
      assert.equal(before, node.db.store:digest(), what)
      client(table.unpack(words))
      local is_refused = not outcome[1] and type(outcome[2]) == "string"
      assert(not is_refused or outcome[2]:find(require("lunode.kv.errors").NEEDS_FLAG, 1, true), outcome[2])
      local entry = command.find(words[1]) -- PFCOUNT reads, and writes its cache where it may
      assert(not (outcome[1] and entry.write and not entry.reads and node.db.changed), what)
      node:finish_turn()
    end
    for _, text in ipairs {
      "HDEL h a", "HDEL h a b", "HDEL h x", "HGETDEL h FIELDS 2 a b", "HPERSIST h FIELDS 2 a b", "HSET h a 1 b 2",
      "HGETEX h PERSIST FIELDS 2 a b", "HGETEX h PXAT 1 FIELDS 2 a b", "HPEXPIRE h 0 FIELDS 2 a b", "HINCRBY h b 1",
      "HSETEX h FXX KEEPTTL FIELDS 1 b 3", "HSETNX h a 3",
    } do
      for _, elapsed in ipairs { 0, 1500 } do -- no field has expired, or one
        local words = {}
        for word in text:gmatch "%S+" do
          words[#words + 1] = word
        end
        client("DEL", "h")
        client("HSETEX", "h", "PX", "1000", "FIELDS", "1", "a", "1")
        client("HSETEX", "h", "PX", "2000", "FIELDS", "1", "b", "2")
        node:advance(elapsed)
        check(words)
      end
    end
    for seed = 1, 8 do
      for _, words in ipairs(words_of(seed)) do
        check(words)
      end
    end
  end)

  it("without the flag write, keeps none of the rows that a command has only written early", function()
    add("SPEC.ONLY", { arity = -2, variadic = true, flags = { "readonly" }, run = function(ctx, args)
      local before = ctx.db.store:digest()
      return { ctx:call(table.unpack(args)), ctx.db.store:digest() - before }
    end })
    client("SET", "taken", "1")
    for i = 1, 2000 do -- the rank rows of a large sorted set are written at the end of the entry
      client("ZADD", "z", tostring(i), "m" .. i)
      if i == 1000 then
        node:finish_turn()
      end
    end
    assert.same({ 0, 0 }, client("SPEC.ONLY", "COPY", "z", "taken"))
    node:finish_turn()
    assert.equal(1999, client("ZRANK", "z", "m2000"))
  end)

  it("without the flag write, leaves no second copy of a collection in a cache that is full", function()
    add("SPEC.QUIET", { arity = -2, variadic = true, flags = { "readonly" }, run = function(ctx, args)
      return pcall(ctx.call, ctx, table.unpack(args)) and 1 or 0
    end })
    for i = 1, 200 do
      client("SADD", "from", "m" .. i)
      client("SADD", "to", "m" .. i)
    end
    node:finish_turn()
    node.db.collections:reset()
    assert.equal(200, client("SCARD", "from"))
    node.db.collections.kept_count = 1000000 -- so opening the second set starts a new generation
    assert.equal(0, client("SPEC.QUIET", "SMOVE", "from", "to", "m1"))
    assert.same({ 1, 0 }, { client("DEL", "from"), client("SCARD", "from") })
  end)

  it("gets nil for what is not there, statuses and errors as what they are; its own client stays the client", function()
    local seen
    add("SPEC.SEEN", { arity = 1, flags = { "write" }, run = function(ctx)
      local session = ctx.session
      seen = { ctx:call("GET", "none") == nil, ctx:call("set", "n", 41), ctx:call("INCRBY", "n", 1.0) }
      seen[4] = { pcall(ctx.call, ctx, "LPUSH", "n", "x") }
      seen[4][2] = resp.encode(seen[4][2])
      assert(ctx.session == session and session)
      return ctx:call("OBJECT", "ENCODING", "n")
    end })
    assert.equal("int", client "SPEC.SEEN")
    assert.same({ true, resp.OK, 42,
      { false, "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n" } }, seen)
    client("HELLO", "3")
    assert.equal("int", client "SPEC.SEEN")
  end)

  it("reads streams with XREAD, which returns at once", function()
    client("XADD", "log", "1-1", "f", "v")
    add("SPEC.TAIL", { arity = 2, flags = { "write" }, run = function(ctx, id)
      ctx:call("SET", "seen", id)
      return ctx:call("XREAD", "BLOCK", 0, "STREAMS", "log", id) or ctx:call("XREAD", "STREAMS", "log", id) or "none"
    end })
    assert.same({ { "log", { { "1-1", { "f", "v" } } } } }, client("SPEC.TAIL", "0"))
    assert.equal("none", client("SPEC.TAIL", "1-1"))
  end)

  it("raises what they raise, and refuses those that are none to be called", function()
    client("SET", "s", "x")
    add("SPEC.ONE", { arity = -2, variadic = true, flags = { "write" }, run = function(ctx, args)
      ctx:call("SET", "s", "changed")
      return ctx:call(table.unpack(args))
    end })
    for expected, words in pairs {
      ["WRONGTYPE Operation against a key holding the wrong kind of value"] = { "LPUSH", "s", "x" },
      ["ERR wrong number of arguments for 'get' command"] = { "GET" },
      ["ERR unknown command 'NOSUCH'"] = { "NOSUCH" },
      ["ERR internal error; the log has its traceback"] = { "BLPOP", "s", "0" },
    } do
      local other = node:client()
      assert.equal(expected, other:err("SPEC.ONE", table.unpack(words)))
      assert.equal("x", client("GET", "s"))
    end
    assert.matches("^ERR internal", client:err("SPEC.READ", "3", "SET", "s", "y")) -- it has no flag "write"
    client = node:client() -- that one is closed
    assert.equal("x", client("GET", "s"))
  end)
end)
