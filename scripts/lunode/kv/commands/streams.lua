-- Commands on streams and their entries: XADD XLEN XRANGE XREVRANGE XDEL XTRIM XSETID.
local command = require "lunode.kv.command"
local dispatching = require "lunode.dispatching"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local ids = require "lunode.kv.data.stream_id"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local stream = require "lunode.kv.data.stream"
local streams = require "lunode.stream"

local move, unpack = table.move, table.unpack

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
local FEW = 200 -- fields and values that are passed as arguments

-- ---- how to trim

-- MAXLEN or MINID at `i`. Returns where it ends.
local function read_threshold(args, i, option, trim)
  if trim.most or trim.from then
    error(TWO_WAYS, 0)
  end
  local sign = args[i + 2] and args[i + 1]
  if sign == "~" or sign == "=" then
    trim.approximate, i = sign == "~", i + 1
  else
    trim.approximate = false
  end
  if option == "MINID" then
    trim.from = ids.parse(args[i + 1])
    return i + 1
  end
  trim.most = numbers.integer(args[i + 1])
  if trim.most < 0 then
    error(NEGATIVE_LENGTH, 0)
  end
  return i + 1
end

-- The options of XADD and XTRIM. Returns what to trim, nil for nothing; and where XADD's id is.
local function read_options(args, adds)
  local trim, given, creates, i = { approximate = false, limit = 0 }, false, true, 2
  while i <= #args do
    local option, more = args[i]:upper(), args[i + 1] ~= nil
    if (option == "MAXLEN" or option == "MINID") and more then
      i = read_threshold(args, i, option, trim)
    elseif option == "LIMIT" and more then
      i, given = i + 1, true
      trim.limit = numbers.integer(args[i])
      if trim.limit < 0 then
        error(NEGATIVE_LIMIT, 0)
      end
    elseif adds and option == "NOMKSTREAM" then
      creates = false
    elseif adds then
      break
    else
      error(errors.SYNTAX, 0)
    end
    i = i + 1
  end
  return trim, given, creates, i
end

local function check_trim(trim, given, adds)
  local has_way = trim.most or trim.from
  if trim.limit > 0 and not has_way then
    error(LIMIT_ALONE, 0)
  elseif not adds and not has_way then
    error(NO_WAY, 0)
  elseif given and not trim.approximate then
    error(LIMIT_EXACT, 0)
  elseif trim.approximate and not given then
    trim.limit = LIMIT
  end
  return has_way and trim or nil
end

local function tell_trimmed(ctx, key, deleted)
  if deleted > 0 then
    ctx:notify("t", "xtrim", key)
  end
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
  local milliseconds, sequence = ids.parts(last)
  if open and ids.parts(id) == milliseconds then
    id = ids.of(milliseconds, sequence + 1)
  end
  return id > last and id or error(XADD_SMALLER, 0)
end

-- args from `first` on, encoded.
local function encode_fields(args, first)
  local count = #args
  if count - first < FEW then
    return resp.command(unpack(args, first, count))
  end
  return resp.encode(move(args, first, count, 1, {}))
end

-- Adds the entry, and trims. Returns its id as clients have it.
local function put(ctx, c, id, fields, trim)
  local db, key = ctx.db, c.key
  stream.append(db, c, id, fields)
  local trimmed = trim and stream.trim(db, c, trim) or 0
  db.collections:changed(c)
  if ctx.notifies then
    ctx:notify("t", "xadd", key)
    tell_trimmed(ctx, key, trimmed)
  end
  return ids.text(id)
end

local function add(ctx, args)
  local db, key, at = ctx.db, args[1], 2
  local trim, id, open, creates = nil, nil, false, true
  if args[2] ~= "*" then
    local given
    trim, given, creates, at = read_options(args, true)
    if args[at] ~= "*" then
      id, open = ids.read(args[at] or "")
      if not id then
        error(ids.INVALID, 0)
      end
    end
    trim = check_trim(trim, given, true)
  end
  if #args - at < 2 or (#args - at) % 2 == 1 then
    error(XADD_ARITY, 0)
  elseif id == ids.ZERO and not open then
    error(XADD_ZERO, 0)
  end
  local c = creates and stream.create(db, key) or stream.open(db, key)
  if not c then
    return nil
  end
  id = next_id(ctx, stream.index(db, c).last, id, open)
  return put(ctx, c, id, encode_fields(args, at + 1), trim)
end

-- In its usual form it needs neither a table nor a string for each word.
local function add_usual(ctx, args)
  local key, fields, most, approximate = streams.added(args)
  if not key then
    return add(ctx, dispatching.list(args))
  end
  local c = stream.create(ctx.db, key)
  local trim = most and stream.length(c) >= most and {
    most = most, approximate = approximate, limit = approximate and LIMIT or 0,
  }
  return put(ctx, c, next_id(ctx, stream.index(ctx.db, c).last), fields, trim)
end

command.command("XADD", {
  arity = -5, variadic = true, flags = { "write", "denyoom", "fast" }, keys = KEY, access = "RW update",
  notes = "UPDATE instead of INSERT because of the optional trimming feature", group = GROUP, since = SINCE,
  tips = { "nondeterministic_output" },
  complexity = "O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.",
  summary = "Appends a new entry to a stream",
  views = true, run = add_usual,
})

-- ---- what is there

command.command("XLEN", {
  arity = 2, flags = { "readonly", "fast" }, keys = KEY, access = "RO", group = GROUP, since = SINCE,
  complexity = "O(1)", summary = "Return the number of entries in a stream",
  run = function(ctx, key)
    local c = stream.read(ctx.db, key)
    return c and stream.length(c) or 0
  end,
})

local parse_count = grammar.new "[COUNT integer]"

-- args: key, two ends, options. first: which of them the range begins with.
local function range(ctx, args, first, reverse)
  local from, to = ids.bound(args[first], false), ids.bound(args[5 - first], true)
  local limit = parse_count(args, 4)
  local c = stream.read(ctx.db, args[1])
  if not c then
    return {}
  elseif limit and limit <= 0 then
    return resp.null_array
  end
  return stream.reply(stream.range(ctx.db, c, from, to, limit, reverse))
end

local ABOUT_RANGE = "O(N) with N being the number of elements %s. If N is constant (e.g. always asking for the first "
  .. "10 elements with COUNT), you can consider it O(1)."

command.command("XRANGE", {
  arity = -4, variadic = true, flags = { "readonly" }, keys = KEY, access = "RO access", group = GROUP, since = SINCE,
  complexity = ABOUT_RANGE:format "being returned",
  summary = "Return a range of elements in a stream, with IDs matching the specified IDs interval",
  run = function(ctx, args)
    return range(ctx, args, 2, false)
  end,
})

command.command("XREVRANGE", {
  arity = -4, variadic = true, flags = { "readonly" }, keys = KEY, access = "RO access", group = GROUP, since = SINCE,
  complexity = ABOUT_RANGE:format "returned",
  summary = "Return a range of elements in a stream, with IDs matching the specified IDs interval, in reverse order "
    .. "(from greater to smaller IDs) compared to XRANGE",
  run = function(ctx, args)
    return range(ctx, args, 3, true)
  end,
})

-- ---- what goes

command.command("XDEL", {
  arity = -3, variadic = true, flags = { "write", "fast" }, keys = KEY, access = "RW delete", group = GROUP,
  since = SINCE, complexity = "O(1) for each single item to delete in the stream, regardless of the stream size.",
  summary = "Removes the specified entries from the stream. Returns the number of items actually deleted, that may be "
    .. "different from the number of IDs passed in case certain IDs do not exist.",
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
  arity = -4, variadic = true, flags = { "write" }, keys = KEY, access = "RW delete", group = GROUP, since = SINCE,
  tips = { "nondeterministic_output" },
  complexity = "O(N), with N being the number of evicted entries. Constant times are very small however, since entries "
    .. "are organized in macro nodes containing multiple entries that can be released with a single deallocation.",
  summary = "Trims the stream to (approximately if '~' is passed) a certain size",
  run = function(ctx, args)
    local trim, given = read_options(args, false)
    trim = check_trim(trim, given, false) --[[@as lunode.kv.stream_trim]]
    local c = stream.open(ctx.db, args[1])
    local deleted = c and stream.trim(ctx.db, c, trim) or 0
    if deleted > 0 then
      ctx.db.collections:changed(c)
      tell_trimmed(ctx, args[1], deleted)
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
  since = SINCE, complexity = "O(1)", summary = "An internal command for replicating stream values",
  run = function(ctx, args)
    local db, id = ctx.db, ids.parse(args[2])
    local added, deleted = parse_state(args, 3, id)
    local c = stream.open(db, args[1])
    if not c then
      return errors.NO_SUCH_KEY
    elseif db.format_5 and id < stream.index(db, c).deleted then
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
