-- Hash fields while their deadlines pass, on a node whose clock and background expiry the spec drives.
local check_rows = require "lunode.datadir.kinds.kv_check"
local fake_node = require "spec.kv.fake_node"
local keys = require "lunode.kv.keys"
local old_format = require "spec.kv.old_format"
local prng = require "spec.support.prng"
local readable = require "lunode.datadir.kinds.kv_text"
local resp = require "lunode.resp"

local FULL = os.getenv "LUNODE_FULL" == "1"

local function start()
  local node = fake_node.new()
  finally(function()
    node:close()
  end)
  return node, node:client()
end

local function reclaim(node)
  while node.db:find_due(node.clock) do
    node.executor:select(node.db:find_due(node.clock))
    node.writes:internal "expire"
    node.executor:select(0)
    node:finish_turn()
  end
end

local function rows(node)
  node:finish_turn()
  return node.db.store:collect("", "\x40"), node.db.store:collect("\x80", "\xFF")
end

local function assert_intact(node)
  node:reopen()
  local report = check_rows.check(node.db.store, tostring, function() end)
  assert.same({ {}, 0 }, { report.damages, report.unknown })
end

local function fill(client, key, count, milliseconds)
  local pairs_of, names = { key }, { key, tostring(milliseconds), "FIELDS", tostring(count) }
  for i = 1, count do
    pairs_of[2 * i], pairs_of[2 * i + 1], names[4 + i] = "f" .. i, "v", "f" .. i
  end
  client("HSET", pairs_of)
  client("HPEXPIRE", names)
end

local function sorted(list)
  table.sort(list)
  return table.concat(list, " ")
end

-- A key's fields in the model: name → { value, deadline }.
local function live(model, key, now)
  local hash = model[key] or {}
  for name, field in pairs(hash) do
    hash[name] = (field.deadline or now) >= now and field or nil
  end
  model[key] = hash
  return hash
end

local function check_readers(client, key, hash, name, now)
  local names, values, both, field = {}, {}, {}, hash[name]
  for one, own in pairs(hash) do
    names[#names + 1], values[#values + 1], both[#both + 1], both[#both + 2] = one, own.value, one, own.value
  end
  local value = field and field.value or resp.null
  assert.equal(#names > 0 and 1 or 0, client("EXISTS", key))
  assert.equal(#names, client("HLEN", key))
  assert.equal(value, client("HGET", key, name))
  assert.same({ value }, client("HMGET", key, name))
  assert.equal(field and 1 or 0, client("HEXISTS", key, name))
  assert.equal(value, client("EVAL", "return redis.call('HGET', KEYS[1], ARGV[1])", "1", key, name))
  assert.same({ value }, client("SORT_RO", key .. ":name", "BY", "nosort", "GET", "*->" .. name))
  assert.same({ not field and -2 or field.deadline and field.deadline - now or -1 },
    client("HPTTL", key, "FIELDS", "1", name))
  assert.equal(sorted(names), sorted(client("HKEYS", key)))
  assert.equal(sorted(values), sorted(client("HVALS", key)))
  assert.equal(sorted(both), sorted(client("HGETALL", key)))
  assert.equal(sorted(names), sorted(client("HSCAN", key, "0", "COUNT", "1000", "NOVALUES")[2]))
  assert.equal(sorted(both), sorted(client("HRANDFIELD", key, "1000", "WITHVALUES")))
  for count, expected in pairs { ["2"] = math.min(#names, 2), ["-5"] = #names > 0 and 5 or 0 } do
    local drawn = client("HRANDFIELD", key, count)
    assert.equal(expected, #drawn)
    for _, one in ipairs(drawn) do
      assert.is_truthy(hash[one])
    end
  end
  assert.equal(#names > 0, hash[client("HRANDFIELD", key)] ~= nil)
end

local function run_model(seed)
  local node, client = start()
  local random, model, size = prng.new(seed), {}, seed % 2 == 0 and 4 or 60
  client("RPUSH", "h:name", "h")
  client("RPUSH", "g:name", "g")
  for step = 1, 300 do
    local key, name, now = random:pick { "h", "h", "g" }, "f" .. random:int(1, size), node.clock
    local hash, other = live(model, key, now), key == "h" and "g" or "h"
    local field = hash[name]
    random:weighted {
      { 4, function()
        assert.equal(field and 0 or 1, client("HSET", key, name, tostring(step)))
        hash[name] = { value = tostring(step) }
      end },
      { 1, function()
        local milliseconds = random:int(1, 40)
        fill(client, key, size - 1, milliseconds)
        for i = 1, size - 1 do
          hash["f" .. i] = { value = "v", deadline = now + milliseconds }
        end
      end },
      { 5, function()
        local milliseconds = random:int(1, 40)
        assert.same({ field and 1 or -2 }, client("HPEXPIRE", key, tostring(milliseconds), "FIELDS", "1", name))
        hash[name] = field and { value = field.value, deadline = now + milliseconds }
      end },
      { 1, function()
        assert.same({ not field and -2 or field.deadline and 1 or -1 }, client("HPERSIST", key, "FIELDS", "1", name))
        hash[name] = field and { value = field.value }
      end },
      { 1, function()
        assert.equal(field and 1 or 0, client("HDEL", key, name))
        hash[name] = nil
      end },
      { 1, function()
        assert.equal(field and 0 or 1, client("HSETNX", key, name, "7"))
        hash[name] = field or { value = "7" }
      end },
      { 2, function()
        local sum = math.tointeger(field and field.value or 0)
        local reply = client("HINCRBY", key, name, "1")
        assert.equal(sum and sum + 1 or "ERR hash value is not an integer", sum and reply or reply.err)
        hash[name] = sum and { value = tostring(sum + 1), deadline = field and field.deadline } or field
      end },
      { 1, function()
        local is_copy = random:odds(0.5)
        client(is_copy and "COPY" or "RENAME", { key, other, is_copy and "REPLACE" or nil })
        if next(hash) then
          model[key], model[other] = is_copy and hash or {}, {}
          for one, own in pairs(hash) do
            model[other][one] = own
          end
        end
      end },
      { 1, function() -- a command that fails after a write makes the script roll back and run again
        client("EVAL", "redis.call('HPERSIST', KEYS[1], 'FIELDS', 1, ARGV[1]) redis.pcall('HEXPIRE', KEYS[2], 1, "
          .. "'FIELDS', 2, 'f')", "2", key, other, name)
        hash[name] = field and { value = field.value }
      end },
      { 4, function()
        node:advance(random:int(1, 15))
      end },
      { 1, function()
        reclaim(node)
      end },
      { step % 2, function()
        assert_intact(node)
      end },
    }()
    if random:odds(0.3) then
      check_readers(client, key, live(model, key, node.clock), name, node.clock)
    end
  end
  local replayed = node:replay()
  assert.same({ rows(node) }, { rows(replayed) })
  replayed:close()
  node:advance(100)
  reclaim(node)
  assert_intact(node)
  assert.same({}, select(2, rows(node)))
end

-- $k is a key, $f a field, $v a value, $t a time and $c a condition.
local TEMPLATES = {
  "HSETEX $k PX $t FIELDS 2 $f $v $f $v", "HSETEX $k PX $t FIELDS 3 $f $v $f $v $f $v", "HSETEX $k FIELDS 1 $f $v",
  "HSETEX $k KEEPTTL FIELDS 2 $f $v $f $v", "HSETEX $k FNX PX $t FIELDS 1 $f $v", "HSETEX $k FXX PX $t FIELDS 1 $f $v",
  "HGETEX $k PX $t FIELDS 2 $f $f", "HGETEX $k PERSIST FIELDS 2 $f $f", "HGETDEL $k FIELDS 2 $f $f",
  "HPEXPIRE $k $t FIELDS 2 $f $f", "HPEXPIRE $k $t $c FIELDS 3 $f $f $f", "HPEXPIRE $k $t FIELDS 2 $f",
  "HPERSIST $k FIELDS 2 $f $f", "HPTTL $k FIELDS 3 $f $f $f", "HSET $k $f $v $f $v", "HSETNX $k $f $v",
  "HINCRBY $k $f 1", "HDEL $k $f $f", "HMGET $k $f $f", "HLEN $k", "HGETALL $k", "HKEYS $k", "HSTRLEN $k $f",
  "DEL $k", "UNLINK $k $k", "RENAME $k $k", "COPY $k $k REPLACE", "MOVE $k 1", "SWAPDB 0 1", "PEXPIRE $k $t",
  "PERSIST $k", "PTTL $k", "TYPE $k", "EXISTS $k", "KEYS *", "DBSIZE", "OBJECT ENCODING $k", "SET $k v PX 5",
  "MSETNX $k v", "MSET $k v", "GETDEL $k", "LLEN $k", "SREM $k m", "SORT_RO names BY nosort GET $k*->$f",
  "EVAL redis.call('restore',KEYS[2],0,redis.call('dump',KEYS[1])or'','replace') 2 $k $k",
}
local UNORDERED = { HGETALL = true, HKEYS = true, KEYS = true }

local function draw_command(random)
  local words = {}
  for word in TEMPLATES[random:int(1, random:pick { 2, 23, #TEMPLATES })]:gmatch "%S+" do
    words[#words + 1] = word:gsub("%$(.)", {
      k = "k" .. random:int(1, 3), f = "f" .. random:int(1, 5), t = random:int(0, 60),
      v = random:odds(0.03) and ("v"):rep(4500) or random:int(1, 9), c = random:pick { "NX", "XX", "GT", "LT" },
    })
  end
  return words
end

-- Runs the same commands in format 7, in format 8, and across the switch. Compares replies and keyspace events.
local function compare_formats(seed)
  local random, sides, steps, packed = prng.new(seed), {}, 400, 0
  finally(function()
    for _, side in ipairs(sides) do
      side.node:close()
    end
  end)
  for i = 1, 3 do
    local node = fake_node.new()
    sides[i] = { node = node, client = node:client(), subscriber = node:client() }
    if i ~= 2 then
      old_format.hold(node.db, 7)
    end
    sides[i].client("CONFIG", "SET", "notify-keyspace-events", "KAn")
    sides[i].subscriber("PSUBSCRIBE", "__keyspace*")
    sides[i].client("RPUSH", "names", "")
  end
  for step = 1, steps do
    local commands = { draw_command(random) }
    if random:odds(0.15) then
      commands = { { "MULTI" }, commands[1], draw_command(random), draw_command(random), { "EXEC" } }
    end
    local pause, reclaims, expected = random:pick { 0, 0, 1, 10 }, random:odds(0.5), nil
    if step == steps // 2 then
      old_format.release(sides[3].node.db)
    end
    for _, side in ipairs(sides) do
      local reply
      for _, words in ipairs(commands) do
        reply = side.client(table.unpack(words))
      end
      local seen = commands[2] and reply or { reply }
      for i, one in ipairs(seen) do
        seen[i] = UNORDERED[commands[commands[2] and i + 1 or 1][1]] and not one.err and sorted(one) or one
      end
      side.node:advance(pause)
      if reclaims then
        reclaim(side.node)
      end
      for message in side.subscriber.reply, side.subscriber do
        seen[#seen + 1] = message[3] .. " " .. message[4]
      end
      expected = expected or seen
      assert.same(expected, seen, ("step %d: %s"):format(step, resp.encode(commands):sub(1, 500)))
    end
    local value = sides[2].node.db.store:get(keys.row("k1", sides[2].node.db.kind))
    packed = packed + (value and keys.is_packed(value) and keys.first_deadline(value) and 1 or 0)
  end
  assert.is_true(packed > 10 and sides[3].node.db.small_hash_deadlines and not sides[1].node.db.small_hash_deadlines)
  local replayed = sides[2].node:replay()
  assert.same({ rows(sides[2].node) }, { rows(replayed) })
  replayed:close()
  for _, side in ipairs(sides) do
    assert_intact(side.node)
  end
end

describe("hash fields with deadlines", function()
  for seed = 1, FULL and 40 or 1 do
    it(("give the same replies and events in keys formats 7 and 8 (seed %d)"):format(seed), function()
      compare_formats(seed)
    end)
  end

  it("keep a small hash in one row, with one in the expiry index, until it outgrows that", function()
    local node, client = start()
    local function count_rows()
      local own, index = rows(node)
      return { #own // 2, #index // 2 }
    end
    fill(client, "h", 127, 100)
    for _, text in ipairs {
      "HSETEX h PX 5 FIELDS 1 last 1", "HINCRBY h last 1", "HGETEX h PX 200 FIELDS 1 f1", "HDEL h f2", "HSET h f2 v",
      "HPERSIST h FIELDS 1 f3", "EXPIRE h 1000000", "PERSIST h", "DUMP h", "EVAL redis.call('dump','h') 0",
    } do
      local words = {}
      for word in text:gmatch "%S+" do
        words[#words + 1] = word
      end
      client(table.unpack(words))
      assert.same({ 1, words[1] == "EXPIRE" and 2 or 1 }, count_rows(), text)
    end
    node:advance(6)
    assert.equal(127, client("HLEN", "h"))
    reclaim(node)
    assert.same({ 1, 1 }, count_rows())
    client("HSET", "h", "a", "1", "b", "2")
    assert.same({ 1 + 129 + 2 * 125, 1 }, count_rows())
    assert.same({ 194, -1, 94, -1 }, client("HPTTL", "h", "FIELDS", "4", "f1", "f3", "f127", "a"))
    assert_intact(node)
  end)

  it("of a small hash are shown by lunode dump, and lunode check reports their corruption", function()
    local node, client = start()
    client("HSET", "h", "stays", "v")
    fill(client, "h", 1, 5)
    node:reopen()
    local store, row = node.db.store, keys.row "h"
    local value = store:get(row)
    local function damages()
      return table.concat(check_rows.check(store, tostring, function() end).damages, "\n")
    end
    assert.matches(" deadlines none 2023%-11%-14T22:13:20.005Z$", readable.row(row, value))
    store:put(row, value:sub(1, -9) .. (">i8"):pack(1))
    assert.matches("invalid field deadline", damages())
    for length = 1, #value - 1 do
      store:put(row, value:sub(1, length))
      assert.matches("is malformed", damages())
      assert.is_string(readable.row(row, value:sub(1, length)))
    end
    store:put(row, value)
    store:delete_range("\xF0", "\xF1")
    assert.matches("missing from the expiry index", damages())
  end)

  for seed = 1, FULL and 40 or 2 do
    it(("behave as a model says, and a replay writes the same rows (seed %d)"):format(seed), function()
      run_model(seed)
    end)
  end

  it("take their key with them, for every command that looks at keys", function()
    local node, client = start()
    for _, case in ipairs {
      { 0, "EXISTS", "h" }, { "none", "TYPE", "h" }, { -2, "TTL", "h" }, { resp.null, "GET", "h" }, { {}, "KEYS", "*" },
      { 0, "DEL", "h" }, { 0, "EXPIRE", "h", "100" }, { 1, "RPUSH", "h", "a" }, { 1, "SETNX", "h", "a" },
      { resp.null, "DUMP", "h" }, { 1, "INCR", "h" }, { 0, "STRLEN", "h" }, { { resp.null }, "MGET", "h" },
    } do
      client "FLUSHALL"
      fill(client, "h", 9, 10) -- more than the head that a walk over the keys reads
      client("EXPIRE", "h", "1000")
      node:advance(11)
      assert.same(case[1], client(table.unpack(case, 2)), case[2])
      assert_intact(node)
    end
  end)

  it("leave no rows when their key is deleted, replaced, moved or expires", function()
    local node, client = start()
    for _, commands in ipairs {
      { { "DEL", "h" } }, { { "SET", "h", "v" }, { "DEL", "h" } }, { { "HDEL", "h", "f1", "f2" } },
      { { "MOVE", "h", "1" }, { "SELECT", "1" }, { "RENAME", "h", "g" }, { "DEL", "g" }, { "SELECT", "0" } },
      { { "PEXPIRE", "h", "1" } },
    } do
      fill(client, "h", 2, 100000000)
      for _, words in ipairs(commands) do
        client(table.unpack(words))
      end
      node:advance(2)
      reclaim(node)
      assert.same({ {}, {} }, { rows(node) })
    end
  end)

  it("leave the same rows in a replay, which lacks a command that changed nothing", function()
    local node, client = start()
    client("HSET", "small", "f", "v")
    client("HSET", "large", "stays", "v")
    fill(client, "large", 1, 10)
    node:advance(11)
    reclaim(node)
    client("HPERSIST", "small", "FIELDS", "1", "f")
    client("RENAME", "large", "small")
    local replayed = node:replay()
    assert.same({ rows(node) }, { rows(replayed) })
    replayed:close()
  end)

  it("are shown by lunode dump, and lunode check reports a missing row", function()
    local node, client = start()
    old_format.hold(node.db, 7)
    fill(client, "h", 1, 5)
    node:reopen()
    local shown = {}
    for row, value in node.db.store:scan("", "\x40") do
      if readable.is_deadline(row) then
        shown[#shown + 1] = readable.row(row, value):match ": (.*)"
        node.db.store:delete(row)
        assert.equal(#shown % 2, #check_rows.check(node.db.store, tostring, function() end).damages)
      end
    end
    assert.same({ '"f1" 2023-11-14T22:13:20.005Z', '"f1" 2023-11-14T22:13:20.005Z' }, shown)
  end)

  it("notify subscribers, tracking clients and watchers", function()
    local node, client = start()
    local subscriber, tracker, watcher = node:client(), node:client(), node:client()
    client("HSET", "h", "a", "1", "b", "2", "c", "3")
    client("CONFIG", "SET", "notify-keyspace-events", "KA")
    subscriber("SUBSCRIBE", "__keyspace@0__:h")
    client("HPEXPIRE", "h", "10", "FIELDS", "2", "a", "b")
    client("HPERSIST", "h", "FIELDS", "1", "b")
    client("HPEXPIRE", "h", "0", "FIELDS", "1", "c")
    tracker("HELLO", "3")
    tracker("CLIENT", "TRACKING", "ON")
    tracker("HGETALL", "h")
    watcher("WATCH", "h")
    node:advance(11)
    watcher "MULTI"
    assert.equal(resp.null, watcher "EXEC")
    reclaim(node)
    assert.same({ "invalidate", { "h" } }, { table.unpack(tracker:reply()) })
    client("HPEXPIRE", "h", "10", "FIELDS", "1", "b")
    node:advance(11)
    reclaim(node)
    local events = {}
    for message in subscriber.reply, subscriber do
      events[#events + 1] = message[3]
    end
    assert.equal("hexpire hpersist hdel hexpired hexpire hexpired del", table.concat(events, " "))
    assert.matches("expired_keys:0\r\nexpired_subkeys:2\r\n", client("INFO", "stats"))
  end)

  it("are reclaimed in bounded batches, and a backlog is counted once", function()
    local node, client = start()
    client("HSET", "h", "stays", "v")
    fill(client, "h", 3000, 10)
    node:advance(11)
    local deadlines, counted = require "lunode.kv.data.field_deadlines", 0
    local count_between = deadlines.count_between
    finally(function()
      deadlines.count_between = count_between
      node:close()
    end)
    function deadlines.count_between(...)
      local count = count_between(...)
      counted = counted + count
      return count
    end
    for i = 1, 10 do
      assert.equal(1, client("HSET", "h", "f" .. i, "new"))
      assert.equal(1 + i, client("HLEN", "h"))
      node:advance(1)
    end
    node.writes:internal "expire"
    assert.equal(3000, counted)
    assert.is_true(node.db.expired_fields > 500 and node.db.expired_fields < 700)
  end)
end)
