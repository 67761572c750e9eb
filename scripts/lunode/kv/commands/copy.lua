-- COPY, and what is about several databases: MOVE SWAPDB. Within the others it works by db:within, so that a command
-- that fails is undone there, too.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local strings = require "lunode.kv.data.strings"

local SAME = resp.error("ERR source and destination objects are the same")
local NO_COPY = resp.error("ERR Copying to another database is not allowed in cluster mode")
local NO_MOVE = resp.error("ERR MOVE is not allowed in cluster mode")
local NO_SWAP = resp.error("ERR SWAPDB is not allowed in cluster mode")

local function check_range(index)
  return index >= 0 and index < keys.DATABASES and index or error(errors.DB_RANGE, 0)
end

local function parse_database(text)
  return check_range(numbers.int32(text))
end

-- ---- copies

-- Into the selected database, where there is no such key. c: the source, if it is a collection with a row an element.
local function put_copy(db, key, value, c)
  if not c then
    local row = keys.row(key, db.kind)
    db:put(row, nil, keys.is_chunked_string(value) and strings.copy_chunks(db, row, value) or value)
    return
  end
  local made = db.collections:create(key, c.type)
  db.store:copy(c.prefix, made.prefix)
  if keys.first_deadline(value) then
    db.store:copy(keys.deadline_prefix(c.prefix), keys.deadline_prefix(made.prefix))
  end
  made.count, made.more = c.count, c.more
  db.collections:changed(made)
  if keys.expiry(value) then
    local row, plain = db:find(key)
    db:put(row, plain, keys.with_expiry(plain, keys.expiry(value)))
  end
end

-- Puts the value of a key under another one, or into another database. False: that exists.
local function copy(ctx, source, value, target, database, replace)
  local db, c = ctx.db, nil
  if keys.is_collection(value) and not keys.is_chunked_string(value) then
    c = db.collections:read(source, keys.type(value))
    db.collections:write_out(c)
  end
  return db:within(database, function()
    if not replace and select(2, db:find(target)) then
      return false
    end
    db:delete(target) -- so that it counts as new, as in Redis
    put_copy(db, target, value, c)
    ctx.node.changes:tell(target, ctx.caller)
    return true
  end)
end

local function notify_in(ctx, database, event, key)
  if ctx.notifies then
    ctx.db:within(database, ctx.notify, ctx, "g", event, key)
  end
end

command.command("COPY", {
  arity = -3, flags = { "write", "denyoom" }, keys = { 1, 2, 1 },
  access = { "RO access", "OW update" }, group = "generic", since = "6.2.0",
  listed = false, cost = costs.cloned, syntax = "source destination [DB destination-db] [REPLACE]",
  complexity = complexity.VALUE, summary = "Duplicates a value under another key, optionally in another database",
  touches = false, grammar = { "string string [DB database] [REPLACE]", database = parse_database },
  run = function(ctx, source, target, database, replace)
    database = database or ctx.db.number
    if database ~= 0 and not ctx.node.writes:has_databases() then
      return NO_COPY
    elseif source == target and database == ctx.db.number then
      return SAME
    end
    local _, value = ctx.db:find(source)
    if not value or not copy(ctx, source, value, target, database, replace) then
      return 0
    end
    notify_in(ctx, database, "copy_to", target)
    return 1
  end,
})

-- ---- between databases

-- The elements of a large collection are copied, as they lie with their database.
command.command("MOVE", {
  arity = 3, flags = { "write", "fast" }, keys = { 1, 1, 1 }, access = "RW access update", group = "generic",
  since = "1.0.0",
  touches = false, syntax = "key db", complexity = complexity.VALUE,
  summary = "Transfers a key to another numbered database",
  run = function(ctx, key, index)
    if not ctx.node.writes:has_databases() then
      return NO_MOVE
    end
    local db, database = ctx.db, parse_database(index)
    if database == db.number then
      return SAME
    end
    local _, value = db:find(key)
    if not value or not copy(ctx, key, value, key, database, false) then
      return 0
    end
    db:delete(key)
    ctx:notify("g", "move_from", key)
    notify_in(ctx, database, "move_to", key)
    ctx.node.changes:tell(key, ctx.caller)
    return 1
  end,
})

local BAD_FIRST = resp.error("ERR invalid first DB index")
local BAD_SECOND = resp.error("ERR invalid second DB index")

local function parse_index(text, message)
  local index = numbers.parse(text)
  if not index or index < -0x80000000 or index > 0x7FFFFFFF then
    error(message, 0)
  end
  return index
end

command.command("SWAPDB", {
  arity = 3, flags = { "write", "fast" }, group = "server", acl = { "keyspace", "dangerous" }, since = "4.0.0",
  touches = false, syntax = "index1 index2", complexity = complexity.CONNECTIONS,
  summary = "Exchanges the contents of two numbered databases, without moving a row",
  run = function(ctx, first, second)
    if not ctx.node.writes:has_databases() then
      return NO_SWAP
    end
    local a, b = parse_index(first, BAD_FIRST), parse_index(second, BAD_SECOND)
    if check_range(a) ~= check_range(b) then
      assert(ctx.db.writing, 'a command that calls SWAPDB needs the flag "write"')
      ctx.node.watches:swap(ctx.db, a, b)
      if ctx.node.writes.watching then
        ctx.node.writes.watching:swap(ctx.db, a, b)
      end
      ctx.db:swap(a, b)
      ctx.node.blocking:touch_all()
      ctx.node.unsynced:touch_all()
    end
    return resp.OK
  end,
})
