-- Custom commands on a standalone node: the log carries what a handler did, so a replay does not depend on its code.
local command = require "lunode.kv.command"
local commands = require "spec.support.commands"
local fake_node = require "spec.kv.fake_node"
local handler = require "lunode.kv.custom.handler"
local keys = require "lunode.kv.keys"
local kv = require "lunode.kv"
local logger = require "lunode.logger"
local resp = require "lunode.resp"

local function define(name, run, options)
  options = options or {}
  kv.command(name, {
    arity = options.arity or -1, flags = options.flags or { "write" }, variadic = options.variadic, replace = true,
    run = run,
  })
end

local function rows(node)
  local list = {}
  for key, value in node.db.store:scan("", nil) do
    list[#list + 1] = ("%q = %q"):format(key, value)
  end
  return list
end

local function assert_replays(node)
  local replayed = node:replay()
  assert.same(rows(node), rows(replayed))
  replayed:close()
end

local function never()
  error "a replay has run a handler"
end

for _, sync in ipairs { "no", "always" } do
  describe(("a custom command (%s)"):format(sync == "no" and "run at once" or "while the log is behind"), function()
    local node, client, logged, sink, instructions

    -- Sends commands, and returns the last reply.
    local function call(...)
      local sender, reply = client, nil
      for _, words in ipairs { ... } do
        sender:send(table.unpack(words))
        node:finish_turn()
        node:commit()
        reply = sender:reply()
      end
      client = sender.conn.paused and node:client() or sender -- a failure closes the connection
      return reply
    end

    before_each(function()
      node = fake_node.new { sync = sync }
      client, logged, sink, instructions = node:client(), {}, logger.sink, handler.INSTRUCTIONS
      handler.INSTRUCTIONS = 1000000
      logger.sink = function(_, text)
        logged[#logged + 1] = text
      end
    end)

    after_each(function()
      logger.sink, handler.INSTRUCTIONS = sink, instructions
      node:close()
    end)

    it("is replayed without its handler: alone, in MULTI, EVAL and ONCE, and in another database", function()
      local count = 0
      define("C.COUNT", function(ctx, key)
        count = count + 1
        ctx:call("RPUSH", key, count, ctx:random(1, 1000), ctx:call("C.READ"))
        ctx.db:set(key .. ":last", tostring(count), ctx.now + 5000)
        return count
      end)
      define("C.READ", function()
        return tostring {}
      end, { flags = { "readonly" } })
      local script = "return redis.call('SET', 's', redis.call('C.COUNT', 'k') .. redis.call('C.READ'))"
      assert.equal(1, call { "C.COUNT", "k" })
      assert.equal(2, call({ "MULTI" }, { "C.COUNT", "k" }, { "C.READ" }, { "EVAL", script, "0" }, { "EXEC" })[1])
      assert.equal("OK", call { "EVAL", script, "0" })
      assert.equal(5, call({ "ONCE", "id", "C.COUNT", "k" }, { "ONCE", "id", "C.COUNT", "k" }))
      assert.equal(6, call({ "SELECT", "3" }, { "C.COUNT", "k" }))
      define("C.COUNT", never, { arity = 9, flags = { "readonly" } })
      define("C.READ", never)
      assert_replays(node)
      assert.same({}, logged)
    end)

    it("tells a subcommand its name in each form, without a warning", function()
      local function word(ctx)
        return ctx.word
      end
      kv.command("C.SUB", { arity = -2, replace = true })
      define("C.SUB|PLAIN", word, { arity = 2 })
      define("C.SUB|LIST", word, { arity = 2, variadic = true })
      kv.command("C.SUB|PARSED", { arity = 3, flags = { "write" }, grammar = "string", replace = true, run = word })
      assert.same({ "Plain", "List", "Parsed" },
        { call { "C.SUB", "Plain" }, call { "C.SUB", "List" }, call { "C.SUB", "Parsed", "k" } })
      define("C.NO_SUB", function(ctx) return tostring(ctx.word) end)
      assert.equal("nil", call { "C.NO_SUB" })
      assert.same({}, logged)
    end)

    it("refuses an assignment to ctx.db, which would store nothing", function()
      define("C.ASSIGN", function(ctx, part)
        return select(2, pcall(function() (ctx.db[part] or ctx.db).key = "value" end))
      end)
      for _, part in ipairs { "itself", "store", "collections" } do
        assert.matches("an assignment stores nothing", call { "C.ASSIGN", part })
      end
    end)

    it("passes floats to ctx:call without losing digits", function()
      define("C.FLOATS", function(ctx)
        ctx:call("ZADD", "z", 1798449298.123456, "b", 1798449298.123457, "a")
        ctx:call("RPUSH", "l", 0.1, 3.0, 0.1 + 0.2, -math.huge)
      end)
      assert.same({ "b", "a" }, call({ "C.FLOATS" }, { "ZRANGE", "z", "0", "-1" }))
      assert.same({ "0.1", "3", "0.30000000000000004", "-inf" }, call { "LRANGE", "l", "0", "-1" })
      assert_replays(node)
    end)

    it("changes nothing without the flag write, whichever command it calls", function()
      define("C.SNEAK", function(ctx, name, ...)
        return name == "delete_row" and ctx.db:delete_row(...) or ctx:call(name, ...)
      end, { flags = { "readonly" } })
      local script = "return redis.call('LPOP', 'l')"
      call { "SCRIPT", "LOAD", script }
      for _, size in ipairs { 1, 300 } do
        for number = 1, size do
          local i = tostring(number)
          call({ "RPUSH", "l", i }, { "HSET", "h", i, i }, { "SADD", "s", i }, { "ZADD", "z", i, i }, { "SET", "k", i })
        end
        local before = rows(node)
        for _, words in ipairs {
          { "LPOP", "l" }, { "RPUSH", "l", "x" }, { "RPUSH", "new", "x" }, { "HSET", "h", "x", "y" }, { "DEL", "k" },
          { "HDEL", "h", "1" }, { "SPOP", "s" }, { "ZADD", "z", "0", "x" }, { "ZADD", "z", "9", "1" },
          { "ZPOPMIN", "z" }, { "SWAPDB", "0", "1" }, { "EVAL", script, "0" }, { "delete_row", "k" },
        } do
          local reply = call { "C.SNEAK", table.unpack(words) }
          assert.matches("^ERR internal error", type(reply) == "table" and reply.err or words[1] .. " of " .. size)
          assert.same(before, rows(node))
        end
        assert.equal(0, call { "C.SNEAK", "DEL", "missing" })
        call({ "RPUSH", "l", "a" }, { "HSET", "h", "a", "a" }, { "SADD", "s", "a" }, { "ZADD", "z", "5", "a" })
        assert_replays(node)
      end
    end)

    it("changes nothing without the flag write if a script calls it", function()
      define("C.SNEAK", function(ctx, name, ...)
        return name == "db" and (ctx.db:set(...) or 1) or ctx:call(name, ...)
      end, { flags = { "readonly" } })
      local function sneak(...)
        return call { "EVAL", "return redis.call('C.SNEAK', unpack(ARGV))", "0", ... }
      end
      call({ "SADD", "s", "a" }, { "PFADD", "p", "a" })
      assert.matches("internal error", sneak("INCR", "k").err)
      assert.matches("internal error", sneak("SORT", "s", "ALPHA", "STORE", "k").err)
      assert.matches("internal error", sneak("db", "k", "1").err)
      assert.same({ 0, { "a" }, 1 }, { sneak("DEL", "k"), sneak("SORT", "s", "ALPHA"), sneak("PFCOUNT", "p") })
      assert_replays(node)
    end)

    it("runs once under ONCE if it returns an error and keeps its writes", function()
      define("C.DENY", function(ctx, key)
        ctx:call(key and "INCR" or "GET", key or "n")
        return resp.error("DENIED " .. (ctx:call("GET", "n") or 0))
      end)
      local script = "redis.call(ARGV[1], 'n') return redis.error_reply('DENIED ' .. redis.call('GET', 'n'))"
      local writes, reads = { { "C.DENY", "n" }, { "EVAL", script, "0", "INCR" } },
        { { "EVAL", script .. " ", "0", "GET" }, { "C.DENY" } }
      for i = 1, 2 do
        local once, again = { "ONCE", "w" .. i, table.unpack(writes[i]) }, { "ONCE", "r" .. i, table.unpack(reads[i]) }
        assert.equal("DENIED 1", call({ "DEL", "n" }, once, once).err)
        assert.equal("DENIED 2", call(again, { "INCR", "n" }, again).err)
      end
      assert_replays(node)
    end)

    it("can run scripts after reads that have left something to undo", function()
      define("C.SCRIPTS", function(ctx)
        ctx:call("GET", "expired")
        ctx:call("SORT", "s", "ALPHA")
        return ctx:call("EVAL", "return 1", 0) + ctx:call("EVAL", "return redis.call('INCR', 'n')", 0)
      end)
      call({ "SADD", "s", "a" }, { "SET", "expired", "x", "PX", "1" })
      node:advance(10)
      assert.equal(2, call { "C.SCRIPTS" })
      assert_replays(node)
    end)

    it("keeps no write of a script that has reached a limit, even if it catches the error", function()
      define("C.CATCH", function(ctx)
        local ok = pcall(ctx.call, ctx, "EVAL", "redis.call('INCR', 'n') string.rep('x', 2^29)", 0)
        return ctx:call("INCRBY", "n", ok and 100 or 10)
      end)
      assert.equal(10, call { "C.CATCH" })
      assert_replays(node)
    end)

    it("stays in the rules of a user when the log is replayed without it", function()
      define("C.GONE", never)
      call({ "ACL", "SETUSER", "ann", "+@all", "-c.gone" }, { "ACL", "SETUSER", "ann", "-get" })
      command.by_name["c.gone"], command.by_name["C.GONE"] = nil, nil
      assert_replays(node)
    end)

    it("leaves no copy of a small collection behind when its write is refused", function()
      define("C.POP", function(ctx)
        return ctx:call("SPOP", "s", 2)
      end, { flags = { "readonly" } })
      call({ "SADD", "s", "a" }, { "C.POP" }, { "SADD", "s", "b", "c" })
      assert.equal(1, call { "SMOVE", "s", "t", "b" })
      assert_replays(node)
    end)

    it("cannot change a collection through ctx.db without the flag", function()
      local members = { "SADD", "s" }
      for i = 1, 1000 do
        members[#members + 1] = "m" .. i
      end
      call(members)
      for _, opening in ipairs { "create", "open", "replace", "read" } do
        define("C." .. opening, function(ctx)
          local c = ctx.db.collections[opening](ctx.db.collections, "s", keys.SET)
          c.count = c.count + 1
          ctx.db.store:put(c.prefix .. keys.row("new"):sub(4), "")
          ctx.db.collections:changed(c)
        end, { flags = { "readonly" } })
        call { "C." .. opening }
        assert.same({ 0, 1000 }, { call { "SISMEMBER", "s", "new" }, call { "SCARD", "s" } })
      end
      define("C.SIZE", function(ctx)
        local c = ctx.db.collections:read("s", keys.SET)
        return #ctx.db.store:collect(c.prefix, keys.past(c.prefix), "keys")
      end, { flags = { "readonly" } })
      assert.equal(1000, call { "C.SIZE" })
    end)

    it("leaves the database selected that its client uses", function()
      define("C.PEEK", function(ctx)
        ctx.db:select(1)
        return ctx:call("EXISTS", "a")
      end, { flags = { "readonly" } })
      call({ "MULTI" }, { "SET", "a", "1" }, { "C.PEEK" }, { "SET", "b", "1" }, { "EXEC" })
      assert.equal(2, call { "EXISTS", "a", "b" })
      assert_replays(node)
    end)

    it("sends no keyspace event for a write that it may not make", function()
      define("C.POP", function(ctx)
        pcall(ctx.call, ctx, "LPOP", "l")
        ctx:notify("l", "own", "l")
      end, { flags = { "readonly" } })
      call({ "RPUSH", "l", "a", "b" }, { "CONFIG", "SET", "notify-keyspace-events", "KA" })
      local subscriber = node:client()
      subscriber:send("SUBSCRIBE", "__keyspace@0__:l")
      subscriber:reply()
      call { "C.POP" }
      assert.equal("own", subscriber:reply()[3])
    end)

    it("passes on the statuses and errors in a list that ctx:call has returned", function()
      define("C.PASS", function(ctx, ...)
        return ctx:call(...)
      end)
      local script, expected = "return {{ok = 'A'}, {{err = 'B c'}}, {}}", { { ok = "A" }, { { err = "B c" } }, {} }
      assert.same(expected, call { "C.PASS", "EVAL", script, "0" })
      assert.same(expected, call { "C.PASS", "C.PASS", "EVAL", script, "0" })
    end)

    it("reads a status and an error of ctx:call through ok and err", function()
      define("C.REFUSE", function() return { err = "NO way" } end)
      define("C.READ", function(ctx, ...)
        local _, reply = pcall(ctx.call, ctx, ...)
        return { reply.ok or false, reply.err or false, tostring(reply) }
      end)
      assert.same({ "OK", 0, "+OK" }, call { "C.READ", "SET", "k", "text" })
      assert.same({ "string", 0, "+string" }, call { "C.READ", "TYPE", "k" })
      assert.matches("^WRONGTYPE .*value$", call { "C.READ", "LPOP", "k" }[2])
      assert.same({ 0, "NO way", "-NO way" }, call { "C.READ", "C.REFUSE" })
      assert.same({ "", 0, "+" }, call { "C.READ", "EVAL", "return {ok = ''}", "0" })
      assert_replays(node)
      assert.same({}, { resp.raw "+a\r\n+b\r\n".ok, resp.raw "".ok, resp.raw ":1\r\n".err })
      assert.same({}, { resp.OK.code, resp.error "NO".code, resp.OK[1] })
    end)

    it("needs only permission to read its keys if it cannot write", function()
      local function run(ctx, _, key)
        return ctx:call("STRLEN", key)
      end
      call({ "ACL", "SETUSER", "ann", "on", "nopass", "%R~r*", "%W~w*", "+@all" }, { "AUTH", "ann", "any" })
      for _, declared in ipairs {
        { keys = { 2, 2, 1 } }, { numkeys = { 1 } }, { behind = { { "1", 1 } } }, { keyword = { "1", 1 } },
        { getkeys = function() return { 2 } end }, { getkeys = function() return { { at = 2 } } end },
      } do
        declared.arity, declared.run, declared.replace = 4, run, true
        for flag, expected in pairs { readonly = 0, fast = "NOPERM", write = "NOPERM" } do
          declared.flags = { flag }
          kv.command("C.LENGTH", declared)
          local reply = call { "C.LENGTH", "1", "r", "x" }
          assert.equal(expected, reply == 0 and 0 or reply.err:match "^%u+")
          assert.equal(expected == 0, call { "EVAL", "return redis.call('C.LENGTH', 1, 'r', 'x')", "0" } == 0)
          assert.matches("^NOPERM", call { "C.LENGTH", "1", "w", "x" }.err)
        end
      end
      for _, declared in ipairs { { access = "RW" }, { effect = "write" } } do
        declared.arity, declared.run, declared.replace = 2, run, true
        declared.keys, declared.flags = { 1, 1, 1 }, { "readonly" }
        kv.command("C.LENGTH", declared)
        assert.matches("^NOPERM", call { "C.LENGTH", "r" }.err)
      end
      assert_replays(node)
    end)

    it("reports a misuse of ctx at the handler's line", function()
      local earlier
      for _, text in ipairs {
        "ctx:call('GET', {})", "ctx:call 'INFO'", "ctx.db:set('k', {})", "old:call('GET', 'k')", "old.db:get 'k'",
      } do
        define("C.MISUSE", function(ctx)
          earlier = earlier or ctx
          return (select(2, pcall(assert(load("local ctx, old = ... " .. text, "=mine")), ctx, earlier)))
        end)
        assert.matches("^mine:1: [^/]*$", call { "C.MISUSE" })
      end
    end)

    it("finds each of many steps again when its script restarts, and in a replay", function()
      local count = 0
      define("C.NEXT", function(ctx, refuses)
        count = count + 1
        ctx:call("RPUSH", "l", count)
        return refuses and error(resp.error "NO", 0) or count
      end)
      assert.equal(21 * 22 // 2, call { "EVAL", [[
        local sum = 0
        for i = 1, 21 do
          sum = redis.call('INCRBY', 'sum', redis.call('C.NEXT'))
        end
        redis.pcall('C.NEXT', 'refuse')
        return sum]], "0" })
      assert.same({ 22, 21 }, { count, call { "LLEN", "l" } })
      assert_replays(node)
    end)

    it("does not change the past of a script that did not find it", function()
      local name = "C.LATER" .. sync
      define("C.OTHER", never)
      call { "EVAL", ("return redis.call('SET', 's', type(redis.pcall('%s')))"):format(name), "0" }
      define(name, function()
        return 1
      end)
      assert.equal("table", call { "GET", "s" })
      assert_replays(node)
    end)

    it("runs once in a script that is restarted, and publishes once", function()
      local count, listener = 0, node:client()
      listener("SUBSCRIBE", "news")
      define("C.TELL", function(ctx)
        count = count + 1
        ctx.db:set("told", tostring(ctx:call("PUBLISH", "news", count)))
      end)
      define("C.HALF", function(ctx)
        ctx.db:set("half", "done")
        error(resp.error "NO half", 0)
      end)
      call { "EVAL", "redis.call('C.TELL') redis.pcall('C.HALF') redis.call('C.TELL')", "0" }
      assert.same({ "1", resp.null }, call { "MGET", "told", "half" })
      assert.same({ "1", "2" }, { listener:reply()[3], listener:reply()[3], listener:reply() })
      assert_replays(node)
    end)

    local loop_forever = function()
      while true do end -- luacheck: ignore 542
    end
    local INTERNAL = "^ERR internal error"
    for name, case in pairs {
      ["an error whose __tostring raises"] = { INTERNAL, function()
        error(setmetatable({}, { __tostring = error }))
      end },
      ["an error whose __tostring never returns"] = { INTERNAL, function()
        error(setmetatable({}, { __tostring = loop_forever }))
      end },
      ["a forged error reply"] = { INTERNAL, function()
        error(setmetatable({}, getmetatable(resp.OK)))
      end },
      ["a reply that contains itself"] = { INTERNAL, function()
        local list = {}
        list[1] = list
        return list
      end },
      ["a reply of a billion elements"] = { "^ERR the command was ended and undone", function()
        local list = { 1 }
        for _ = 1, 30 do
          list = { list, list }
        end
        return list
      end },
      ["nil and a message"] = { "^ERR no stock$", function() return nil, "no stock" end },
      ["false and a message with a code"] = { "^EMPTY no stock$", function() return false, "EMPTY no stock" end },
      ["a message and a code"] = { "^EMPTY no stock$", function() return nil, "no stock", "EMPTY" end },
      ["nil and an error reply"] = { "^EMPTY no stock$", function() return nil, resp.error "EMPTY no stock" end },
      ["nil and an error table"] = { "^EMPTY no$", function() return nil, { code = "EMPTY", message = "no" } end },
      ["a message of two lines"] = { "^ERR no%s+stock$", function() return nil, "no\r\nstock" end },
      ["an endless loop that catches errors"] = { "more than 1 million instructions", function()
        while true do
          pcall(loop_forever)
        end
      end },
      ["endless writes"] = { "more than 1 million instructions", function(ctx)
        for i = 1, math.huge do
          pcall(ctx.call, ctx, "SADD", "many", i)
        end
      end },
      ["a huge string"] = { "allocates more than 1024 MiB", function()
        return ("x"):rep((1 << 30) + 1)
      end },
      ["a yield"] = { INTERNAL, coroutine.yield },
      ["an empty range for ctx:random"] = { INTERNAL, function(ctx)
        ctx:random(2, 1)
      end },
      ["a write past the recording"] = { INTERNAL, function(ctx)
        ctx.db.store:put("row", "value")
      end },
    } do
      it("fails alone, and is undone: " .. name, function()
        if name:find "^endless" then -- a script is charged for a handler's time, and must not continue in slices
          handler.INSTRUCTIONS = 10000
        end
        define("C.BAD", function(ctx)
          ctx.db:set("half", "done")
          return case[2](ctx)
        end)
        assert.matches(case[1], call({ "C.BAD" }).err)
        assert.matches(case[1], call({ "MULTI" }, { "INCR", "n" }, { "C.BAD" }, { "EXEC" })[2].err)
        assert.matches(case[1], call({ "EVAL", "redis.call('INCR', 'n') return redis.pcall('C.BAD')", "0" }).err)
        assert.same({ "2", 1 }, { call { "GET", "n" }, call { "DBSIZE" } })
        assert_replays(node)
      end)
    end

    it("cannot run or change scripts if a script has called it, and that script continues", function()
      local refusal = "ERR a custom command that a script has called cannot run or change scripts"
      for _, flag in ipairs { "write", "readonly" } do
        define("C.NESTS", function(ctx, ...)
          return ctx:call(...)
        end, { flags = { flag } })
        assert.equal(7, call { "C.NESTS", "EVAL_RO", "return 7", "0" })
        for _, eval in ipairs { "EVAL", flag == "readonly" and "EVAL_RO" or nil } do
          for _, nested in ipairs { "'EVAL', 'return 1', 0", "'FCALL_RO', 'f', 0", "'SCRIPT', 'FLUSH'" } do
            local script = ("return {redis.pcall('C.NESTS', %s).err, redis.call('ECHO', 'after')}"):format(nested)
            assert.same({ refusal, "after" }, call { eval, script, "0" })
          end
        end
      end
      assert.same({}, logged)
      assert_replays(node)
    end)

    it("changes a collection through ctx.db.collections", function()
      define("C.FIELD", function(ctx, key, field, value)
        local db = ctx.db
        local c = db.collections:create(key, keys.HASH)
        local row = c.prefix .. keys.row(field):sub(4) -- the hash and the field
        c.count = c.count + (value and 1 or 0) - (db.store:get(row) and 1 or 0)
        db.store[value and "put" or "delete"](db.store, row, value)
        db.collections:changed(c)
        return value == "undone" and error(resp.error "NO", 0) or db.collections:count(key, keys.HASH)
      end)
      assert.equal(1, call { "C.FIELD", "h", "a", "1" })
      assert.equal(3, call({ "HSET", "h", "b", "2" }, { "C.FIELD", "h", "c", "3" }))
      assert.equal(2, call({ "C.FIELD", "h", "d", "undone" }, { "C.FIELD", "h", "a" }))
      assert.same({ resp.null, "2", "3", resp.null }, call { "HMGET", "h", "a", "b", "c", "d" })
      assert.equal(0, call({ "C.FIELD", "gone", "a", "1" }, { "C.FIELD", "gone", "a" }, { "EXISTS", "gone" }))
      define("C.READER", function(ctx)
        ctx.db.store:put(ctx.db.collections:read("h", keys.HASH).prefix, "")
      end)
      assert.matches(INTERNAL, call({ "C.READER" }).err)
      assert.matches("does not belong to a collection that this command has opened for writing", logged[1])
      assert_replays(node)
    end)

    it("refuses more arguments than a function can take", function()
      define("C.MANY", never)
      local args = {}
      for i = 1, 100001 do
        args[i] = "a"
      end
      assert.matches("more than 100000 arguments", call({ "C.MANY", args }).err)
    end)

    it("cannot use its ctx after it has returned", function()
      local kept
      define("C.KEEP", function(ctx)
        kept = ctx
      end)
      define("C.USE", function()
        kept.db:set("late", "1")
      end)
      assert.matches(INTERNAL, call({ "C.KEEP" }, { "C.USE" }).err)
      assert.matches("ctx is valid only until its command returns", logged[1])
    end)

    it("replies in the client's protocol", function()
      define("C.KINDS", function(ctx)
        ctx.db:set("k", "v")
        return { resp.map { "a", 1.5 }, resp.set { true }, resp.null, resp.verbatim "text", resp.OK, {} }
      end)
      call { "HELLO", "3" }
      client:send "C.KINDS"
      node:finish_turn()
      assert.equal("*6\r\n%1\r\n$1\r\na\r\n,1.5\r\n~1\r\n#t\r\n_\r\n=8\r\ntxt:text\r\n+OK\r\n*0\r\n",
        client.conn.output)
    end)

    it("leaves the same rows in a replay, whichever commands it calls", function()
      handler.INSTRUCTIONS = instructions
      local seed = 0
      define("C.ANY", function(ctx)
        seed = seed + 1
        for _, step in ipairs(commands.sequence(seed)) do
          for _, words in ipairs(step) do
            pcall(ctx.call, ctx, table.unpack(words))
          end
        end
      end)
      for _ = 1, 10 do
        assert.equal(resp.null, call { "C.ANY" })
      end
      assert.is_true(#node.replica.entries >= 10)
      assert_replays(node)
    end)

    it("does not take the place of a built-in command that was logged before it was added", function()
      local custom = require "lunode.kv.custom"
      local before = require("lunode.util.collections").merge({}, custom.commands())
      local undeclare = require("lunode.kv.custom.declarations").savepoint()
      finally(function()
        custom.set_commands(before)
        undeclare()
      end)
      call({ "MSET", "a", "1", "b", "1", "c", "1", "d", "1" }, { "DELEX", "a" }, { "ONCE", "id", "DELEX", "b" },
        { "MULTI" }, { "DELEX", "c" }, { "EXEC" }, { "EVAL", "redis.call('DELEX', 'd') redis.call('INCR', 'n')", "0" })
      define("DELEX", never)
      define("INCR", never, { arity = 2 })
      assert_replays(node)
    end)

    it("still runs its handler for an entry that an earlier version logged", function()
      local function old(ctx, key)
        ctx.db.store:put("\xFFold", key)
        return ctx:call("INCR", key)
      end
      command.command("C.OLD", { arity = 2, flags = { "write" }, replace = true, run = old })
      call({ "C.OLD", "k" }, { "MULTI" }, { "C.OLD", "k" }, { "EXEC" })
      assert.equal(3, call { "EVAL", "return redis.call('C.OLD', 'k')", "0" })
      define("C.OLD", old, { arity = 2 })
      assert_replays(node)
    end)
  end)
end

describe("a custom command on a standalone node", function()
  it("may compute for long, and create more garbage than its memory limit", function()
    local node = fake_node.new()
    local client = node:client()
    define("C.LONG", function()
      local sum, block = 0, ("x"):rep(100000)
      for i = 1, 11000 do
        sum = sum + #(block .. i % 10)
      end
      for _ = 1, 101000000 do end -- luacheck: ignore 542
      return sum
    end)
    client("CONFIG", "SET", "busy-reply-threshold", "600000")
    assert.equal(11000 * 100001, client "C.LONG")
    node:close()
  end)
end)
