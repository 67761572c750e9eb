-- Commands on ranges of sorted sets, by rank, by score or by member: ZRANGE and its older kin, ZCOUNT, ZREMRANGEBY….
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local score = require "lunode.score"
local small = require "lunode.kv.commands.small"
local zset = require "lunode.kv.data.zset"
local zsets = require "lunode.kv.commands.zsets"

local ZSET, words = keys.ZSET, resp.words
local KEY = { 1, 1, 1 }
local edge, parse_integer = score.edge, numbers.parse

local NOT_FLOAT = resp.error("ERR min or max is not a float")
local NOT_LEX = resp.error("ERR min or max not valid string range item")
local LIMIT_BY_RANK = resp.error("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or "
  .. "BYLEX")
local SCORES_BY_LEX = resp.error("ERR syntax error, WITHSCORES not supported in combination with BYLEX")

-- ---- the ends of a range

local LEAST, MOST = 1, 2 -- before all members, past all members
local PAST_ALL = ("\xFF"):rep(9) -- a key behind all others

-- LEAST or MOST, or a text to be put behind a score.
local function lex_end(text, is_max)
  local sign = text:sub(1, 1)
  if text == "-" or text == "+" then
    return text == "-" and LEAST or MOST
  elseif sign ~= "(" and sign ~= "[" then
    error(NOT_LEX, 0)
  end
  local member = text:sub(2)
  return (sign == "(") ~= is_max and member .. "\0" or member
end

local function lex_key(bytes, bound)
  if bound == LEAST then
    return ""
  end
  return bound == MOST and PAST_ALL or bytes .. bound
end

-- Indices as Redis has them, from the end where they are negative; nothing where the range is empty.
local function clamp(first, last, count)
  first = first >= 0 and first or first > -count and first + count or 0
  last = last < 0 and last + count or last < count and last or count - 1
  if first <= last then
    return first, last
  end
end

-- The ends of a range `by` "RANK", "SCORE" or "LEX". Raises if they are none. Those of "LEX" are no views.
local function parse_range(by, min, max, reverse)
  if by == "RANK" then
    return numbers.integer(min), numbers.integer(max)
  elseif reverse then
    min, max = max, min
  end
  if by == "SCORE" then
    return edge(min, false) or error(NOT_FLOAT, 0), edge(max, true) or error(NOT_FLOAT, 0)
  end
  return lex_end(min, false), lex_end(max, true)
end

-- The member at a rank and its encoded score; without `c`, of a small set.
local function member_at(db, key, c, rank, from_end)
  if c then
    local found = zset.by_rank(db, c, rank, rank, from_end, true)
    return found[1], score.encode(found[2])
  end
  local _, member = db.zsets:at(db.now, key, from_end and db.zsets:count(db.now, key) - 1 - rank or rank)
  local _, number = db.zsets:get(db.now, key, member or "")
  return member, score.encode(number or 0)
end

local function is_before(member, bound)
  return bound == MOST or bound ~= LEAST and member < bound
end

-- The first rank from `low` on for which `is_past` holds, or `past`. A search by halves assumes that it then holds for
-- all later ones.
local function first_rank(low, past, by_halves, is_past)
  while low < past do
    local rank = by_halves and (low + past) // 2 or low
    if is_past(rank) then
      past = rank
    else
      low = rank + 1
    end
  end
  return low
end

-- As keys_of, for a set whose scores differ: the consecutive members in the range, from the first one that is met. If
-- the members rise with their scores, these are all in the range. Otherwise Redis leaves the result unspecified, and a
-- read of a large set may return others, but a removal checks each member.
local function keys_of_run(db, key, c, from, to, reverse, removes)
  local count = c and c.count or db.zsets:count(db.now, key)
  local function at(rank)
    return member_at(db, key, c, rank, reverse)
  end
  local function is_outside(member)
    return is_before(member, from) or not is_before(member, to)
  end
  local is_large = count > keys.MOST_PACKED
  local first = first_rank(0, count, is_large, function(rank)
    return is_before(at(rank), reverse and to or from) == reverse
  end)
  local past = first_rank(first, count, is_large, function(rank)
    return is_outside((at(rank)))
  end)
  if removes and is_large and first < past then
    local members = zset.by_rank(db, c, first, past - 1)
    past = first_rank(first, past, false, function(rank)
      return is_outside(members[rank - first + 1])
    end)
  end
  if first == past then
    return "", ""
  end
  local low, low_score = at(reverse and past - 1 or first)
  local high, high_score = at(reverse and first or past - 1)
  return low_score .. low, high_score .. high .. "\0"
end

-- A member's entry of keys format 1 looks only at the members with the lowest score, also at an open end.
local function keys_in_format_1(db, key, c, from, to)
  local _, lowest = member_at(db, key, c, 0)
  local past = keys.past(lowest)
  local first = from == MOST and past or lex_key(lowest, from)
  local after = to == MOST and past or lex_key(lowest, to)
  return first, after
end

-- The first key in a range by score or member, and the first one past it; without `c`, of a small set. Before keys
-- format 5, a logged command seeks a member at the lowest score, whatever the other scores are.
local function keys_of(db, key, c, by, from, to, reverse, removes)
  if by == "SCORE" then
    return from, to
  elseif db.writing and not db.packs then
    return keys_in_format_1(db, key, c, from, to)
  elseif type(from) ~= "string" and type(to) ~= "string" then
    return lex_key("", from), lex_key("", to)
  end
  local _, lowest = member_at(db, key, c, 0)
  if (db.ranges_across_scores or not db.writing) and select(2, member_at(db, key, c, 0, true)) ~= lowest then
    return keys_of_run(db, key, c, from, to, reverse or false, removes)
  end
  return lex_key(lowest, from), lex_key(lowest, to)
end

-- The positions of the first and the last member that are wanted of a small set, in that direction; nil: it is none.
local function small_range(db, key, by, from, to, reverse, offset, limit)
  if by ~= "SCORE" then
    local count = db.zsets:count(db.now, key)
    if not count then
      return nil
    elseif by == "RANK" then
      local first, last = clamp(from, to, count)
      return first or 1, last or 0
    end
    from, to = keys_of(db, key, nil, by, from, to, reverse)
  end
  local first, past, count = db.zsets:ranks(db.now, key, from, to)
  if not first then
    return nil
  elseif past < first then
    past = first
  end
  if reverse then
    first, past = count - past, count - first
  end
  first = offset >= 0 and first + (offset < count and offset or count) or past
  return first, (limit >= 0 and limit < past - first and first + limit or past) - 1
end

-- ---- ZRANGE

-- The members of a large set, with or without scores; with a protocol, perhaps as a reply; or put into `scored`.
local function select_large(db, c, by, from, to, reverse, offset, limit, scores, protocol, scored)
  if by == "RANK" then
    local first, last = clamp(from, to, c.count)
    return first and zset.by_rank(db, c, first, last, reverse, scores, protocol, scored) or {}
  elseif offset < 0 then
    return {}
  end
  from, to = keys_of(db, c.key, c, by, from, to, reverse)
  return zset.range(db, c, from, to, limit >= 0 and limit or nil, offset, reverse, scores, protocol, scored)
end

local ORDERS = " [REV!] [BYSCORE!|BYLEX!]"
local BY = { BYSCORE = "SCORE", BYLEX = "LEX" }

-- The handler of ZRANGE, or of an older command that is ZRANGE with fixed options.
local function zrange(fixed_by, fixed_reverse)
  return function(ctx, key, min, max, offset, limit, scores, reverse, option)
    local db, by, protocol = ctx.db, fixed_by or BY[option] or "RANK", scores and ctx:protocol() or 2
    local from, to, first, last
    reverse = reverse ~= nil or fixed_reverse
    if by == "RANK" and limit and limit ~= -1 or by == "LEX" and scores then
      error(by == "RANK" and LIMIT_BY_RANK or SCORES_BY_LEX, 0)
    elseif by == "RANK" then
      from, to = parse_integer(min) or error(errors.NOT_INTEGER, 0), parse_integer(max) or error(errors.NOT_INTEGER, 0)
      first, last = from, to
    else
      if option == "BYLEX" then
        min, max = words(min, max)
      end
      from, to = parse_range(by, min, max, reverse)
      first, last = small_range(db, key, by, from, to, reverse, offset or 0, limit or -1)
      if first and first > last then
        return {}
      end
    end
    local reply = first
      and db.reply_packed(db.zsets, db.now, key, first, last, scores and "scores" or "keys", reverse, protocol)
    if reply then
      db.hits = db.hits + 1
      return reply
    end
    local c = db.collections:read(words(key), ZSET)
    protocol = (ctx.session or not scores) and protocol or nil
    reply = c and select_large(db, c, by, from, to, reverse, offset or 0, limit or -1, scores ~= nil, protocol) or {}
    return scores and type(reply) == "table" and zsets.reply(ctx, reply) or reply
  end
end

command.command("ZRANGE", {
  arity = -4, flags = { "readonly" }, keys = KEY, access = "RO access", group = "sorted-set",
  since = "1.2.0", syntax = "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
  complexity = complexity.ZSET_RANGE, summary = "Returns the members between two ranks, scores or strings",
  grammar = "view view view [LIMIT integer integer] [WITHSCORES]" .. ORDERS, run = zrange(),
})

for name, entry in pairs {
  ZREVRANGE = { "1.2.0", "RANK", true, "REV", syntax = "key start stop [WITHSCORES]",
    summary = "Returns the members between two ranks, counted from the highest score" },
  ZRANGEBYSCORE = { "1.0.5", "SCORE", false, "BYSCORE", syntax = "key min max [WITHSCORES] [LIMIT offset count]",
    summary = "Returns the members between two scores, lowest first" },
  ZREVRANGEBYSCORE = { "2.2.0", "SCORE", true, "BYSCORE REV", syntax = "key max min [WITHSCORES] [LIMIT offset count]",
    summary = "Returns the members between two scores, highest first" },
  ZRANGEBYLEX = { "2.8.9", "LEX", false, "BYLEX", syntax = "key min max [LIMIT offset count]",
    summary = "Returns the members between two strings, in a sorted set of equal scores" },
  ZREVRANGEBYLEX = { "2.8.9", "LEX", true, "BYLEX REV", syntax = "key max min [LIMIT offset count]",
    summary = "As ZRANGEBYLEX, in descending order" },
} do
  local since, by, reverse, replacement = table.unpack(entry)
  command.command(name, {
    arity = -4, flags = { "readonly" }, keys = KEY, access = "RO access", group = "sorted-set",
    since = since,
    deprecated = { since = "6.2.0", replaced_by = "`ZRANGE " .. replacement .. "`" }, syntax = entry.syntax,
    complexity = complexity.ZSET_RANGE, summary = entry.summary,
    grammar = (by == "LEX" and "string " or "view "):rep(3) .. "[LIMIT integer integer] [WITHSCORES]",
    views = true, run = zrange(by, reverse),
  })
end

command.command("ZRANGESTORE", {
  arity = -5, flags = { "write", "denyoom" }, keys = { 1, 2, 1 },
  access = { "OW update", "RO access" }, group = "sorted-set", since = "6.2.0", cost = costs.measured_and_stored,
  syntax = "dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]", complexity = complexity.ZSET_WRITE,
  summary = "Stores the result of ZRANGE under a key",
  grammar = "string string string string [LIMIT integer integer]" .. ORDERS,
  run = function(ctx, target, key, min, max, offset, limit, reverse, option)
    local db, by = ctx.db, BY[option] or "RANK"
    if by == "RANK" and limit and limit ~= -1 then
      error(LIMIT_BY_RANK, 0)
    end
    local from, to = parse_range(by, min, max, reverse)
    local scored <close> = db.store:scored()
    local c = db.collections:read(key, ZSET)
    if c then
      select_large(db, c, by, from, to, reverse and true, offset or 0, limit or -1, true, nil, scored)
    end
    return zsets.store(ctx, target, scored, "zrangestore")
  end,
})

-- ---- counting and removing

for name, entry in pairs {
  ZCOUNT = { "2.0.0", "SCORE", summary = "Counts the members between two scores" },
  ZLEXCOUNT = { "2.8.9", "LEX", summary = "Counts the members between two strings, in a sorted set of equal scores" },
} do
  local since, by = table.unpack(entry)
  command.command(name, {
    arity = 4, flags = { "readonly", "fast" }, keys = KEY, access = "RO access", group = "sorted-set", since = since,
    views = by == "SCORE", syntax = "key min max", complexity = complexity.RANK, summary = entry.summary,
    run = function(ctx, key, min, max)
      local db, from, to = ctx.db, parse_range(by, min, max)
      local first, last = small_range(db, key, by, from, to, false, 0, -1)
      if first then
        db.hits = db.hits + 1
        return last - first + 1
      end
      local c = db.collections:read(words(key), ZSET)
      return c and zset.count_range(db, c, keys_of(db, c.key, c, by, from, to)) or 0
    end,
  })
end

local function remove_large(db, c, by, from, to)
  if by ~= "RANK" then
    return zset.remove_range(db, c, keys_of(db, c.key, c, by, from, to, false, true))
  end
  local first, last = clamp(from, to, c.count)
  return first and zset.remove_ranks(db, c, first, last) or 0
end

for name, entry in pairs {
  ZREMRANGEBYRANK = { "2.0.0", "RANK", syntax = "key start stop", summary = "Deletes the members between two ranks" },
  ZREMRANGEBYSCORE = { "1.2.0", "SCORE", syntax = "key min max", summary = "Deletes the members between two scores" },
  ZREMRANGEBYLEX = { "2.8.9", "LEX", syntax = "key min max",
    summary = "Deletes the members between two strings, in a sorted set of equal scores" },
} do
  local since, by = table.unpack(entry)
  local event = name:lower()
  command.command(name, {
    arity = 4, flags = { "write" }, keys = KEY, access = "RW delete", group = "sorted-set", since = since, frees = true,
    syntax = entry.syntax, complexity = complexity.ZSET_WRITE, summary = entry.summary,
    run = function(ctx, key, min, max)
      local db, from, to = ctx.db, parse_range(by, min, max)
      local first, last = small_range(db, key, by, from, to, false, 0, -1)
      local left = first and first <= last and db.zsets:splice(db.now, key, first, last - first + 1)
      if left or first and first > last then
        if left then
          small.took(ctx, "z", event, key, left)
        end
        return left and last - first + 1 or 0
      end
      local c = db.collections:open(key, ZSET)
      local removed = c and remove_large(db, c, by, from, to) or 0
      if removed > 0 then
        small.removed(ctx, c, "z", event)
      end
      return removed
    end,
  })
end
