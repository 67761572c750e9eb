-- Commands on streams and their entries: XADD XLEN XRANGE XREVRANGE XDEL XTRIM XSETID.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local ids = require "lunode.kv.data.stream_id"
local resp = require "lunode.resp"
local stream = require "lunode.kv.data.stream"
local streams = require "lunode.stream"

local function failure(text)
  return resp.error("ERR " .. text)
end

local TWO_WAYS = failure "syntax error, MAXLEN and MINID options at the same time are not compatible"
local NEGATIVE_LENGTH = failure "The MAXLEN argument must be >= 0."
local NEGATIVE_LIMIT = failure "The LIMIT argument must be >= 0."
local LIMIT_ALONE = failure "syntax error, LIMIT cannot be used without specifying a trimming strategy"
local LIMIT_EXACT = failure "syntax error, LIMIT cannot be used without the special ~ option"
local NO_WAY = failure "syntax error, XTRIM must be called with a trimming strategy"
local XADD_ARITY = failure "wrong number of arguments for 'xadd' command"
local XADD_ZERO = failure "The ID specified in XADD must be greater than 0-0"
local EXHAUSTED = failure "The stream has exhausted the last possible ID, unable to add more items"
local XADD_SMALLER = failure "The ID specified in XADD is equal or smaller than the target stream top item"

local KEY = { 1, 1, 1 }
local GROUP, SINCE = "stream", "5.0.0"

local LIMIT = 10000 -- entries that an approximate trimming deletes at most, as in Redis

-- ---- how to trim

local TRIM = "[MAXLEN! sign length|MINID! sign id] [LIMIT limit]"

local function trimming(text)
  return {
    text, conflict = TWO_WAYS, length = grammar.range(0, nil, NEGATIVE_LENGTH, errors.NOT_INTEGER),
    limit = grammar.range(0, nil, NEGATIVE_LIMIT, errors.NOT_INTEGER),
    id = function(id) -- without the context
      return ids.parse(id)
    end,
  }
end

---@return lunode.kv.stream_trim?
local function check_trim(way, sign, threshold, limit, needs_way)
  if limit and limit > 0 and not way then
    error(LIMIT_ALONE, 0)
  elseif needs_way and not way then
    error(NO_WAY, 0)
  elseif limit and sign ~= "~" then
    error(LIMIT_EXACT, 0)
  end
  return way and {
    [way == "MAXLEN" and "most" or "from"] = threshold, approximate = sign == "~",
    limit = limit or sign == "~" and LIMIT or 0,
  }
end

-- ---- XADD

-- The id of a new entry, as it was asked for. The time is that of the command's entry in the log.
local function next_id(ctx, last, id, open)
  if last == ids.LAST then
    error(EXHAUSTED, 0)
  end
  if not id then
    return streams.next(last, ctx.now)
  end
  if open and ids.parts(id) == ids.parts(last) then
    local milliseconds, sequence = ids.parts(last)
    id = ids.of(milliseconds, sequence + 1)
  end
  return id > last and id or error(XADD_SMALLER, 0)
end

local function add(ctx, key, way, sign, threshold, limit, must_exist, text, fields, count)
  local db, id, open = ctx.db, nil, false
  if text ~= "*" then
    id, open = ids.read(text or "")
    id = id or error(ids.INVALID, 0)
  end
  local trim = (way or limit) and check_trim(way, sign, threshold, limit)
  if not count or count % 2 == 1 then
    error(XADD_ARITY, 0)
  elseif id == ids.ZERO and not open then
    error(XADD_ZERO, 0)
  end
  local c = (must_exist and stream.open or stream.create)(db, key)
  if not c then
    return nil
  end
  id = next_id(ctx, stream.index(db, c).last, id, open)
  stream.append(db, c, id, fields)
  local trimmed = trim and stream.trim(db, c, trim) or 0
  db.collections:changed(c)
  if ctx.notifies then
    ctx:notify("t", "xadd", key)
  end
  if trimmed > 0 then
    ctx:notify("t", "xtrim", key)
  end
  return ids.text(id)
end

command.command("XADD", {
  arity = -5, flags = { "write", "denyoom", "fast" }, keys = KEY, access = "RW update",
  notes = "MAXLEN and MINID delete entries", group = GROUP, since = SINCE,
  tips = { "nondeterministic_output" },
  syntax = "key [NOMKSTREAM] [(MAXLEN|MINID) [=|~] threshold [LIMIT count]] (*|id) (field value)...",
  complexity = complexity.STREAM_TRIM,
  summary = "Writes an entry at the end of a stream, and optionally trims its start",
  grammar = trimming("string " .. TRIM .. " [NOMKSTREAM] string encoded"), run = add,
})

-- ---- what is there

command.command("XLEN", {
  arity = 2, flags = { "readonly", "fast" }, keys = KEY, access = "RO", group = GROUP, since = SINCE, syntax = "key",
  complexity = complexity.META_ROWS, summary = "Counts the entries of a stream",
  run = function(ctx, key)
    local c = stream.read(ctx.db, key)
    return c and stream.length(c) or 0
  end,
})

local parse_count = grammar.new "[COUNT integer]"

-- The arguments are a key, two ends and options. `first` is the position of the lower end.
local function ranger(first, reverse)
  return function(ctx, args)
    local from, to = ids.bound(args[first], false), ids.bound(args[5 - first], true)
    local limit, c = parse_count(args, 4), stream.read(ctx.db, args[1])
    return c and (limit and limit <= 0 and resp.null_array or stream.reply(ctx.db, c, from, to, limit, reverse)) or {}
  end
end

command.command("XRANGE", {
  arity = -4, variadic = true, flags = { "readonly" }, keys = KEY, access = "RO access", group = GROUP, since = SINCE,
  syntax = "key start end [COUNT count]", complexity = complexity.STREAM_RANGE,
  summary = "Returns the entries of a stream between two ids, oldest first",
  run = ranger(2, false),
})

command.command("XREVRANGE", {
  arity = -4, variadic = true, flags = { "readonly" }, keys = KEY, access = "RO access", group = GROUP, since = SINCE,
  syntax = "key end start [COUNT count]", complexity = complexity.STREAM_RANGE,
  summary = "Returns the entries of a stream between two ids, newest first",
  run = ranger(3, true),
})

-- ---- what goes

command.command("XDEL", {
  arity = -3, variadic = true, flags = { "write", "fast" }, keys = KEY, access = "RW delete", group = GROUP,
  since = SINCE, frees = true, syntax = "key id...", complexity = complexity.STREAM_IDS,
  summary = "Deletes entries of a stream by their ids",
  run = function(ctx, args)
    local db = ctx.db
    local c = stream.open(db, args[1])
    if not c then
      return 0
    end
    local deleted = stream.delete(db, c, ids.parse_all(args, 2))
    if deleted > 0 then
      db.collections:changed(c)
      ctx:notify("t", "xdel", args[1])
    end
    return deleted
  end,
})

command.command("XTRIM", {
  arity = -4, flags = { "write" }, keys = KEY, access = "RW delete", group = GROUP, since = SINCE,
  tips = { "nondeterministic_output" }, frees = true, syntax = "key (MAXLEN|MINID) [=|~] threshold [LIMIT count]",
  complexity = complexity.STREAM_TRIM, summary = "Deletes the oldest entries of a stream, down to a length or an id",
  grammar = trimming("string " .. TRIM),
  run = function(ctx, key, way, sign, threshold, limit)
    local trim = assert(check_trim(way, sign, threshold, limit, true))
    local c = stream.open(ctx.db, key)
    local deleted = c and stream.trim(ctx.db, c, trim) or 0
    if deleted > 0 then
      ctx.db.collections:changed(c)
      ctx:notify("t", "xtrim", key)
    end
    return deleted
  end,
})

-- ---- XSETID

local NEGATIVE_ADDED = failure "entries_added must be positive"
local BELOW_GIVEN = failure "The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
local BELOW_DELETED = failure "The ID specified in XSETID is smaller than current max_deleted_entry_id"
local BELOW_TOP = failure "The ID specified in XSETID is smaller than the target stream top item"
local BELOW_LENGTH = failure "The entries_added specified in XSETID is smaller than the target stream length"

local parse_state = grammar.new("[ENTRIESADDED added] [MAXDELETEDID deleted]", {
  added = grammar.range(0, nil, NEGATIVE_ADDED, errors.NOT_INTEGER),
  deleted = function(text, id)
    local deleted = ids.parse(text)
    return id < deleted and error(BELOW_GIVEN, 0) or deleted ~= ids.ZERO and deleted or nil
  end,
})

command.command("XSETID", {
  arity = -3, variadic = true, flags = { "write", "denyoom", "fast" }, keys = KEY, access = "RW update", group = GROUP,
  since = SINCE, syntax = "key last-id [ENTRIESADDED entries_added] [MAXDELETEDID max_deleted_entry_id]",
  complexity = complexity.FEW_ROWS, summary = "Overwrites a stream's last id and its counters",
  run = function(ctx, args)
    local db, id = ctx.db, ids.parse(args[2])
    local added, deleted = parse_state(args, 3, id)
    local c = stream.open(db, args[1])
    if not c then
      return errors.NO_SUCH_KEY
    elseif db.setid_checks_deleted and id < stream.index(db, c).deleted then
      return BELOW_DELETED
    end
    local top = stream.range(db, c, ids.ZERO, ids.LAST, 1, true)[1]
    if top and id < top then
      return BELOW_TOP
    elseif top and added and added < stream.length(c) then
      return BELOW_LENGTH
    end
    stream.set_state(db, c, id, added, deleted)
    db.collections:changed(c)
    ctx:notify("t", "xsetid", args[1])
    return resp.OK
  end,
})
