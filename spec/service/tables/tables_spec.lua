-- ctx.tables: validation, indexes, pages, the online filling of an index, and `lunode check`.

local crypto = require "lunode.crypto"
local check_service = require "lunode.datadir.kinds.service"
local index_key = require "lunode.index_key"
local indexes = require "lunode.service.state.indexes"
local kit = require "spec.service.kit"
local null = require("lunode.msgpack").null
local service = require "lunode.service"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local BEFORE = 'require("lunode.service.deploy.migrator").limits = { idle = 7, busy = 3 }'
local FIELDS = [[
  tables = { people = {
    fields = { email = { type = "string", max = 2000, pattern = "@" }, team = "string?", age = "number?",
      level = { type = "integer?", min = 1 }, notes = "table?" },
    %s
  } },
  keys = { on = 1, fill = 1, raw = 1, dot = 1 },
  write = {
    on = function(ctx, _, method, ...) return ctx.tables.people[method](ctx.tables.people, ...) end,
    raw = function(ctx, _, method, ...) return ctx.store[method](ctx.store, ...) end,
    fill = function(ctx, _, count)
      for i = 1, count do
        ctx.tables.people:insert { id = ("%%03d"):format(i), email = i .. "@x", team = "t" .. i %% 3, age = 50 - i }
      end
    end,
    assign = function(ctx, what) (ctx[what] or ctx.tables.people).name = {} end,
    caught = function(ctx, record) return select(2, pcall(ctx.tables.people.put, ctx.tables.people, record)) end,
  },
  read = {
    try = function(ctx) return ctx.tables.people:delete "1" end,
    dot = function(ctx) return (ctx.tables.people.find("email", "@")) end,
    keyless = function(ctx) return (ctx.tables.people:find("email", "@")) end,
    typo = function(ctx) return ctx.tables.peple end,
    rows = function(ctx, options)
      local keys = {}
      for key in ctx.store:scan(nil, nil, options) do keys[#keys + 1] = key end
      return keys
    end,
  }, %s]]
local ALL = 'unique = { "email" }, index = { by_age = { "team", "age" } }'

local function start(world, declared, more, members)
  local cluster = kit.start(world, kit.script(FIELDS:format(declared, more or ""), BEFORE), { members = members or 1 })
  cluster.key = "k"
  function cluster.try(name, ...)
    local args = table.pack(...)
    return cluster:run(function(client)
      return client:call(name, args)
    end)
  end
  function cluster.on(...)
    return cluster.try("on", cluster.key, ...)
  end
  function cluster.fails(...)
    local _, err = cluster.on(...)
    return err and err.code .. " " .. err.message
  end
  -- Returns the error of the reload, if any.
  function cluster.deploy(new, new_more, name)
    local outcome
    name = name or cluster.names[1]
    cluster.files[name] = kit.source(FIELDS:format(new, new_more or ""), BEFORE)
    cluster:inside(name, function(member)
      outcome = { member.upgrades:reload(10) }
    end)
    return (cluster:till("the reload", function() return outcome end)[2] or {}).message
  end
  function cluster.finish()
    for _, name in ipairs(cluster.names) do
      cluster:till("the migration", function() return not cluster:member(name).machine.is_migrating end)
    end
  end
  function cluster.problems(name)
    return check_service.check(cluster:member(name or "n1").machine.store, tostring, function() end).damages
  end
  function cluster.entries()
    return cluster:member("n1").machine.store:count("d" .. indexes.PREFIX, "d" .. indexes.PAST)
  end
  -- The ids of all pages.
  function cluster.ids(index, options)
    local ids = {}
    repeat
      local page = assert(cluster.on("page", index, options))
      for _, record in ipairs(page.records) do
        ids[#ids + 1] = record.id
      end
      options.after, ids[#ids + 1] = page.cursor, page.cursor and "|"
    until not page.cursor
    return table.concat(ids, " ")
  end
  if not cluster.groups then
    cluster:settle()
  end
  return cluster
end

describe("the keys of an index", function()
  local function encode(value)
    return (index_key.prefix({ tag = "", types = type(value):sub(1, 1) }, "", value))
  end

  it("have the bytes of format 1", function()
    for _, case in ipairs {
      { false, "\1" }, { true, "\2" }, { "", "\5\0" }, { "\0a\0", "\5\0\xFFa\0\xFF\0" },
      { ("x\0"):rep(5000), "\5" .. ("x\0\xFF"):rep(5000) .. "\0" },
      { 1, "\4\x3F\xF0\0\0\0\0\0\0\x80\0" }, { -2.0, "\3\x3F\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x80\0" },
      { (1 << 53) + 1, "\4\x43\x40\0\0\0\0\0\0\x80\1" }, { math.maxinteger, "\4\x43\xE0\0\0\0\0\0\0\x7F\xFF" },
      { 0 / 0 }, { {} }, { null }, {},
    } do
      assert.equal(case[2], (encode(case[1])))
      assert.equal(case[2] and "dt" .. case[2] .. case[2] .. "id",
        (index_key.entry({ tag = "t", parts = { "a", "a" }, is_unique = false }, "d", { a = case[1] }, "id")))
    end
  end)

  it("are refused at the first value that its field cannot have", function()
    local index = { tag = "t", types = "bn" }
    assert.same({ "dt\1", 1 }, { index_key.prefix(index, "d", false) })
    assert.same({ nil, 1 }, { index_key.prefix(index, "d", "true", "1") })
    assert.same({ nil, 2 }, { index_key.prefix(index, "d", true, nil) })
    assert.same({ nil, 3 }, { index_key.prefix(index, "d", true, 1, 2, 3) })
  end)

  it("sort as their values do, and no key is a prefix of another", function()
    local values = { false, true, -math.huge, -2.0 ^ 64, math.mininteger, math.mininteger + 1, -(1 << 53) - 1,
      -(1 << 53), -10, -9.5, -1, -5e-324, 0, 5e-324, 0.5, 1, 9, 10, 1 << 53, (1 << 53) + 1, (1 << 53) + 2,
      math.maxinteger - 1, math.maxinteger, 2.0 ^ 63, math.huge, "", "\0", "\0\0", "\0\xFF", "\1", "a", "a\0", "a\0b",
      "ab", "\xFF" }
    for i = 2, #values do
      assert(encode(values[i - 1]) .. "\xFE" < encode(values[i]), i)
    end
    assert.equal(encode(3), encode(3.0))
    assert.equal(encode(0), encode(-0.0))
  end)
end)

describe("the definition of tables", function()
  it("is refused with the path of the mistake", function()
    local fields = { a = "string", b = "table" }
    for message, given in pairs {
      ["tables.t.fields must be a table"] = {},
      ["unknown option 'indexes'; did you mean index?"] = { fields = fields, indexes = {} },
      ["tables.t.fields.a: there is no type strng; did you mean string?"] = { fields = { a = "strng" } },
      ["tables.t.fields.id: every record has this field"] = { fields = { id = "string" } },
      ["tables.t.fields.a: min and max must be numbers"] = { fields = { a = { type = "string", max = "9" } } },
      ["tables.t.index.c: c must be a declared field"] = { fields = fields, index = { "c" } },
      ["tables.t.unique.b: b must be a declared field, and not"] = { fields = fields, unique = { "b" } },
      ["tables.t.index: name a composite index"] = { fields = fields, index = { { "a", "a" } } },
      ["tables.t.index.a: the table has another index"] = { fields = fields, unique = { "a" }, index = { "a" } },
      ["tables.t.index.x must list 1 to 8 fields"] = { fields = fields, index = { x = {} } },
      ["tables.t: two indexes have the fields of y"] = { fields = fields, index = { x = "a", y = "a" } },
    } do
      assert.matches(message, select(2, pcall(service.define, { name = "s", tables = { t = given } })), 1, true)
    end
    assert.error_matches(function()
      service.define { name = "s", tables = { t = { fields = fields } }, watch = { "" } }
    end, "cannot watch all rows")
  end)
end)

describe("a table", function()
  sim_it("validates records, and names the field", { seeds = 1 }, function(world)
    local people = start(world, ALL)
    for _, case in ipairs {
      { {}, "people.email is required" },
      { { email = 7 }, "people.email must be a string, got a number" },
      { { email = "x" }, "people.email must match @" },
      { { email = ("@"):rep(2001) }, "people.email must be at most 2000 bytes" },
      { { email = ("@"):rep(1023) }, "people.email makes the key of the index email longer than 1024 bytes" },
      { { email = "@", level = 1.5 }, "people.level must be an integer, got 1.5" },
      { { email = "@", level = "1" }, "people.level must be an integer, got a string" },
      { { email = "@", level = 0 }, "people.level must be at least 1" },
      { { email = "@", age = 0 / 0 }, "people.age must be a number, got NaN" },
      { { email = "@", zip = 1, admin = true }, "people.admin is not a field" },
      { { email = "@", id = 1 }, "people.id must be a string of 1 to 256 bytes" },
      { { email = "@", notes = { ("x"):rep(1 << 20) } }, "people: a record can have at most 1048576 bytes" },
      { "@", "people: a record must be a map of fields, got string" },
    } do
      assert.equal("EINVAL " .. case[2], people.fails("insert", case[1]))
    end
    assert.equal("email", select(2, people.on("insert", {})).data.field)
    assert.same({}, people.try "rows")
    local record = people.on("insert", { email = ("@"):rep(1022), level = 2.0, team = null })
    assert.same({ id = record.id, email = ("@"):rep(1022), level = 2 }, people.on("get", record.id))
    assert.equal("integer", math.type(record.level))
  end)

  sim_it("keeps its indexes in step with each write, or changes nothing", { seeds = 1 }, function(world)
    local people = start(world, ALL)
    people.try("fill", "k", 3)
    assert.equal("EEXIST people.email is already taken", people.fails("insert", { email = "1@x" }))
    assert.equal("EEXIST people.id is already taken", people.fails("insert", { id = "001", email = "new@x" }))
    assert.equal("EEXIST people.email is already taken", people.fails("update", "002", { email = "1@x" }))
    assert.equal("EINVAL people.id cannot be changed", people.fails("update", "002", { id = "9" }))
    assert.same({ code = "EEXIST", field = "email", message = "people.email is already taken" },
      people.try("caught", { id = "002", email = "1@x", team = "other", age = 1 }))
    assert.same({ id = "001", email = "one@x", age = 49 }, people.on("update", "001", { email = "one@x", team = null }))
    assert.is_nil(people.on("update", "none", {}))
    assert.is_nil(people.on("find", "email", "1@x"))
    assert.is_nil(people.on("find", "by_age", "t1"))
    assert.equal("002", people.on("put", { id = "002", email = "1@x", team = "t0", age = 100 }).id)
    assert.equal("003", people.on("find", "by_age", "t0").id)
    assert.equal("002", people.on("find", "by_age", "t0", 100.0).id)
    assert.same({ true, false }, { people.on("delete", "003"), (people.on("delete", "003")) })
    assert.same({ 3, {} }, { people.entries(), people.problems() })
  end)

  sim_it("returns pages in both directions, and no cursor leaves its range", { seeds = 1 }, function(world)
    local people = start(world, ALL)
    people.try("fill", "k", 60)
    people.on("insert", { id = "twin", email = "@", team = "t1", age = 1 })
    people.on("insert", { id = "longer", email = "@@", team = "t1\0", age = 1 })
    local where = { "t1" }
    assert.equal("058 055 052 | 049 twin 046 | 043 040", people.ids("by_age", { where = where, to = 11, limit = 3 }))
    assert.equal("043 046 | twin 049",
      people.ids("by_age", { where = where, from = 1, to = 10, limit = 2, reverse = true }))
    assert.equal("049 | twin", people.ids("by_age", { where = { "t1", 1 }, limit = 1 }))
    assert.equal("059 060 | longer twin", people.ids(nil, { from = "059", limit = 2 }))
    assert.equal("", people.ids("email", { from = "9", to = "1" }))
    local cursor = people.on("page", "by_age", { where = where, limit = 1 }).cursor
    people.on("delete", "058")
    assert.equal("055", people.ids("by_age", { where = where, after = cursor, to = -4 }))
    for _, position in ipairs { "", "\0", "\255\255\255" } do
      local forged = crypto.base64url(position .. crypto.from_base64url(cursor):sub(-9))
      for _, reverse in ipairs { false, true } do
        local page = people.on("page", "by_age", { where = where, after = forged, reverse = reverse })
        for _, record in ipairs(page.records) do
          assert.equal("t1", record.team)
        end
      end
    end
    for _, case in ipairs {
      { "by_age", { limit = 1001 }, "the limit must be" }, { "by_age", { after = "?" }, "is not a cursor" },
      { "by_age", { after = "AA" }, "is not a cursor" },
      { "by_age", { where = {} }, "`where` must list" }, { "by_age", { where = { "t1", null } }, "people.age must be" },
      { "email", { where = { "a", "b" } }, "no field number 2" }, { "age", {}, "there is no index age" },
      { "by_ag", {}, "no index by_ag; did you mean by_age" },
      { "by_age", { where = { "t1" }, to = "30" }, "people.age must be compared with a number, got string" },
    } do
      assert.matches("^EINVAL .*" .. case[3], people.fails("page", case[1], case[2]))
    end
    assert.matches("people.email must be compared with .* got nil", people.fails("find", "email"))
    assert.matches("people.email must be compared with a string, got number", people.fails("find", "email", 1))
    for i = 1, 6 do
      people.on("insert", { id = "z" .. i, email = i .. "@z", notes = { ("x"):rep(1000000) } })
    end
    assert.equal("z1 z2 z3 z4 z5 | z6", people.ids("id", { from = "z" }))
  end)

  sim_it("cannot be written through ctx.store or by a read, and hides its indexes", { seeds = 1 }, function(world)
    world.errors = "record"
    local people = start(world, ALL)
    people.try("fill", "k", 1)
    for _, key in ipairs { "people/001", indexes.PREFIX .. "x" } do
      assert.matches("belongs to a table", select(2, people.try("raw", "k", "put", key, 1)).message)
      assert.matches("belongs to a table", select(2, people.try("raw", "k", "delete", key)).message)
    end
    assert.matches("a `read` operation or the prompt cannot write", select(2, people.try "try").message)
    assert.matches("script.lua:%d+: there is no table peple; did you mean people", select(2, people.try "typo").message)
    for _, what in ipairs { "store", "tables", "people" } do
      assert.matches("script.lua:%d+: an assignment stores nothing", select(2, people.try("assign", what)).message)
    end
    people.try("raw", "k", "put", "\xFF\xFF", 1)
    assert.same({ "people/001", "\xFF\xFF" }, people.try "rows")
    assert.same({ "\xFF\xFF", "people/001" }, people.try("rows", { reverse = true }))
  end)

  sim_it("names the line of a wrong call of find", { seeds = 1 }, function(world)
    world.errors = "record"
    local people = start(world, ALL, "sharded = true")
    assert.matches("script.lua:%d+: tables:find: this operation has no key", select(2, people.try "keyless").message)
    assert.matches("script.lua:%d+: call it with a colon", select(2, people.try("dot", "k")).message)
  end)

  sim_it("keeps the most indexes that it can have, with the longest keys and ids", { seeds = 1 }, function(world)
    local list, id, email = {}, ("i"):rep(256), ("@"):rep(980)
    for _, first in ipairs { "age", "email", "level", "team" } do
      for _, second in ipairs { "age", "level", "team" } do
        list[#list + 1] = ("%s_%s = { %q, %q }"):format(first, second, first, second)
      end
    end
    local people = start(world, ('unique = { "age", "email", "level", "team" }, index = { %s }'):format(
      table.concat(list, ", ")))
    assert(people.on("insert", { id = id, email = email, team = "t", age = 1, level = 1 }))
    assert.equal(16, people.entries())
    assert.equal("EEXIST people.team is already taken", people.fails("insert", { email = "@", team = "t" }))
    assert(people.on("update", id, { age = null }))
    assert.equal(id, people.on("find", "email_team", email, "t").id)
    assert.same({ 9, {} }, { people.entries(), people.problems() })
  end)

  sim_it("has its indexes verified by lunode check", { seeds = 1 }, function(world)
    local people = start(world, ALL, 'check = function() return { "its own" } end')
    people.try("fill", "k", 2)
    local store = people:member("n1").machine.store
    store:put("dpeople/001", require("lunode.msgpack").encode { email = "other@x", team = "t1", age = 49 })
    assert.same({ 'the index email of people lacks the record "001"',
      'the index email of people has an entry that does not match the record "001"', "its own" }, people.problems())
  end)
end)

describe("a new index", function()
  sim_it("needs no new version, and is filled while clients write", { seeds = 1 }, function(world)
    local people = start(world, 'index = { "level" }')
    people.try("fill", "k", 300)
    assert.is_nil(people.deploy(ALL))
    assert.matches("^EAGAIN .*still being filled", people.fails("find", "email", "1@x"))
    people.on("update", "001", { email = "first@x" })
    people.on("update", "299", { email = "late@x" })
    people.on("update", "298", { level = 1 })
    people.on("delete", "300")
    people.on("insert", { id = "400", email = "300@x" })
    assert.is_true(people:member("n1").machine.is_migrating)
    people.finish()
    for email, id in pairs { ["first@x"] = "001", ["late@x"] = "299", ["298@x"] = "298", ["300@x"] = "400" } do
      assert.equal(id, people.on("find", "email", email).id)
    end
    assert.same({ 300 + 299, {} }, { people.entries(), people.problems() })
  end)

  sim_it("does not use up the idempotency key of a call that came too early", { seeds = 1 }, function(world)
    local people = start(world, "", nil, 3)
    local function once(key, ...)
      local args = { "k", ... }
      return people:run(function(client) return client:call("on", args, { key = key }) end)
    end
    people.try("fill", "k", 300)
    for _, name in ipairs(people.names) do
      people.files[name] = kit.source(FIELDS:format(ALL, "version = 2"), BEFORE)
    end
    assert.is_nil(people.deploy(ALL, "version = 2"))
    local _, err = once("early", "find", "email", "1@x")
    assert.same({ "EAGAIN", false }, { err.code, err.definite }) -- an attempt in transit may still succeed
    assert.equal("EEXIST", select(2, once("taken", "insert", { id = "002", email = "@" })).code)
    people.finish()
    people.on("delete", "002")
    assert.equal("001", assert(once("early", "find", "email", "1@x")).id)
    assert.equal("EEXIST", select(2, once("taken", "insert", { id = "002", email = "@" })).code)
  end)

  for _, remedy in ipairs { "a change of one record", "a reload without the index" } do
    sim_it("reports a duplicate, loses nothing, and finishes after " .. remedy, { seeds = 1 }, function(world)
      local people = start(world, "")
      people.try("fill", "k", 30)
      people.on("update", "020", { email = "5@x" })
      people.deploy(ALL, "version = 2")
      local migrator = people:member("n1").migrator
      assert.matches('^row "people/020": "people/005" has the same email; change or delete one',
        people:till("the report", function() return migrator.failure end))
      assert.same({ "5@x", "5@x" }, { people.on("get", "005").email, people.on("update", "020", { level = 2 }).email })
      assert.same({}, people.problems())
      if remedy:find "reload" then
        assert.is_nil(people.deploy('index = { by_age = { "team", "age" } }', "version = 2"))
      else
        people.on("update", "020", { email = "20@x" })
      end
      people.finish()
      assert.same({ remedy:find "reload" and 30 or 60, {} }, { people.entries(), people.problems() })
    end)
  end

  sim_it("is not misled by the entries of an earlier one that was removed", { seeds = 1 }, function(world)
    local people = start(world, ALL)
    people.try("fill", "k", 200)
    assert.is_nil(people.deploy "")
    people.on("update", "001", { email = "free@x" })
    people.on("update", "002", { email = "1@x" })
    people.on("delete", "003")
    people.deploy(ALL, "version = 2")
    assert(people.on("insert", { email = "3@x" }))
    people.finish()
    assert.same({ 399, {} }, { people.entries(), people.problems() })
    people.deploy("", "version = 3")
    people.finish()
    assert.equal(0, people.entries())
  end)

  sim_it("has the values that migrate_row gives, which cannot change an existing index", { seeds = 1 }, function(world)
    local people = start(world, ALL)
    local more = ALL:gsub("by_age", '"level", %0')
    people.try("fill", "k", 20)
    people.deploy(more, 'version = 2, migrate_row = function(_, row) row.email = row.email:upper() end')
    assert.matches("cannot change a field of an existing index", people:till("the report", function()
      return people:member("n1").migrator.failure
    end))
    people.on("put", { id = "001", email = "one@x" })
    people.deploy(more, 'version = 2, migrate_row = function(_, row) row.level = row.age end')
    people.finish()
    assert.equal("020", people.on("find", "level", 30).id)
    assert.same({ 20 + 19 + 19, {} }, { people.entries(), people.problems() })
  end)

  sim_it("is kept by a refusal if the migration to shards forgets its rows", { seeds = 1 }, function(world)
    local people = start(world, ALL)
    people.try("fill", "k", 20)
    people.try("raw", "k", "put", "note", 1)
    people.try("raw", "k", "put", "spare", 1)
    people.try("raw", "k", "put", "expired", 1, 0.001)
    local function shard(body)
      return people.deploy(ALL, ("version = 2, sharded = true, migrate = function(ctx) %s end"):format(body))
    end
    local MOVE = 'for key, row in ctx.store:scan_prefix "people/" do ctx:at(row.team):put(key, row) end '
    local NOTE = 'ctx:at "t1":put("note", ctx.store:get "note") '
    assert.matches('21 rows that it has neither read nor deleted: "people/001", "people/002", .*"spare"', shard(NOTE))
    assert.matches('1 row .*: "spare";', shard(MOVE .. NOTE))
    assert.matches('1 row .*: "spare";', shard(MOVE .. NOTE .. 'ctx.store:put("spare", ctx.store:get "spare" + 1)'))
    assert.equal("004", people.on("find", "email", "4@x").id)
    assert.is_nil(shard(MOVE .. NOTE .. 'ctx.store:delete "spare"'))
  end)

  sim_it("is filled again after the service is sharded", { seeds = 1 }, function(world)
    local people = start(world, ALL)
    people.try("fill", "k", 20)
    assert.is_nil(people.deploy(ALL, [[version = 2, sharded = true, migrate = function(ctx)
      for key, row in ctx.store:scan() do ctx:at(row.team):put(key, row) end
    end]]))
    people.finish()
    people.key = "t1"
    assert.equal("004", people.on("find", "email", "4@x").id)
    assert.is_nil(people.on("find", "email", "5@x"))
    assert.same({}, people.problems())
  end)
end)

describe("the tables of a sharded service", function()
  sim_it("belong to one key, and move only to a group with the same indexes", { seeds = 1 }, function(world)
    local people = start(world, ALL, "sharded = true", { g1 = 1, g2 = 1 })
    people.groups:order("add-group", "g1")
    people:wait_for_moves()
    people.try("fill", "k", 10)
    people.try("fill", "other", 10) -- the same unique keys
    assert.is_nil(people.deploy('unique = { "email" }', "sharded = true", "g1-1"))
    people.on("insert", { id = "new", email = "@", team = "t9", age = 1 })
    people:move("k", "g2")
    world:run(10)
    assert.is_true(people:member("g1-1").machine:has "k")
    for _, name in ipairs(people.names) do
      people.deploy(ALL, "version = 2, sharded = true", name)
    end
    people:wait_for_moves()
    assert.is_true(people:member("g2-1").machine:has "k")
    assert.equal("new", people.on("find", "by_age", "t9").id)
    assert.same({ {}, {} }, { people.problems "g1-1", people.problems "g2-1" })
  end)
end)

-- 0.8.0 lets such operations finish, with a few percent to spare.
sim_it("a million instructions suffice to read 12,000 records", { seeds = 1 }, function(world)
  local cluster = kit.start(world, kit.script [[
    tables = { users = { fields = { email = "string" }, unique = { "email" } } },
    write = { fill = function(ctx)
      for i = 1, 1000 do ctx.tables.users:put { id = "u" .. i, email = "e" .. i } end
      return true
    end },
    read = {
      by_id = function(ctx)
        local users = ctx.tables.users
        for i = 1, 12000 do users:get("u" .. i % 1000 + 1) end
        return true
      end,
      by_page = function(ctx)
        for _ = 1, 12 do ctx.tables.users:page("email", { limit = 1000 }) end
        return true
      end,
    }]], { members = 1, limits = { instructions = 1000000 } })
  for _, name in ipairs { "fill", "by_id", "by_page" } do
    assert(cluster:run(function(client) return client:call(name) end))
  end
end)
