-- SORT and SORT_RO. The values that sort, and those that are shown instead of the elements, may lie in other keys.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local deadlines = require "lunode.kv.data.field_deadlines"
local elements = require "lunode.kv.data.elements"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local keys = require "lunode.kv.keys"
local resp = require "lunode.resp"
local score = require "lunode.score"
local slot = require "lunode.slot"

local null = resp.null

local NOT_NUMBERS = resp.error("ERR One or more scores can't be converted into double")
local OTHER_SLOT = resp.error("CROSSSLOT The keys that BY and GET look up must be in the slot of the sorted key, "
  .. "because other slots may be in other groups: give the key and the patterns the same {tag}")

-- Where a pattern's first "*" is. It ends at a NUL, as C strings do.
local function star_of(pattern)
  local star = pattern:find("[*\0]")
  return star and pattern:byte(star) ~= 0 and star or nil
end

-- ---- options

---@class lunode.kv.sort_options
---@field by string?        the pattern; false: do not sort
---@field get string[]
---@field alpha boolean
---@field descending boolean
---@field start integer
---@field count integer     negative: all
---@field store string?
---@field slot integer?     that the keys of patterns must be in
---@field in_script boolean?

-- The patterns go into the options, which are the parser's context.
local TYPES = {}

function TYPES.by(pattern, options)
  options.by = options.by ~= false and star_of(pattern) and pattern or false
  options.first_pattern = options.first_pattern or star_of(pattern) and "BY"
end

function TYPES.get(pattern, options)
  options.get[#options.get + 1], options.first_pattern = pattern, options.first_pattern or "GET"
end

local GRAMMAR = "[ASC/DESC] [ALPHA] [LIMIT integer integer] [BY by] [GET get]"
local PARSERS = { [true] = grammar.new(GRAMMAR, TYPES), [false] = grammar.new(GRAMMAR .. " [STORE string]", TYPES) }

local function parse(args, read_only)
  local options = { by = nil, get = {}, alpha = nil, descending = nil, start = nil, count = nil, store = nil }
  local order, alpha, start, count, _, _, store = PARSERS[read_only](args, 2, options)
  options.descending, options.alpha, options.store = order == "DESC", alpha ~= nil, store
  options.start, options.count = start or 0, count or -1
  return options
end

---The first option that reads keys which no argument names, unless an invalid option precedes it.
---@param args string[]
---@param read_only boolean
---@return "BY"|"GET"|nil
local function pattern_option(args, read_only)
  local options = { get = {} }
  pcall(PARSERS[read_only or false], args, 2, options)
  return options.first_pattern
end

-- ---- patterns

-- A function from an element to the string that the pattern means for it: at the key, or in the field of the hash at
-- the key, where the element stands for the first "*". nil: there is none.
local function look_up(db, pattern, only_slot)
  if pattern == "#" then
    return function(element)
      return element
    end
  end
  local star = star_of(pattern)
  if not star then
    return function() end
  end
  local name, field = pattern, nil
  local arrow = pattern:match("^[^\0]-()%->[^\0]", star + 1)
  if arrow then
    name, field = pattern:sub(1, arrow - 1), pattern:sub(arrow + 2)
  end
  local before, behind = name:sub(1, star - 1), name:sub(star + 1)
  return function(element)
    local key = before .. element .. behind
    if only_slot and slot.of(key) ~= only_slot then
      error(OTHER_SLOT, 0)
    end
    local text = not field and db.get_row(db.rows, key, keys.STRING)
    if text then
      return text
    end
    local _, value = db:find(key)
    local type = value and keys.type(value)
    if field and type == keys.HASH then
      local c = db.collections:read(key, keys.HASH)
      return not deadlines.has_expired(db, c, field) and db.members:get(c.prefix, field) or nil
    elseif not field and type == keys.STRING then
      return db:text(value)
    end
  end
end

-- ---- order

-- What each element is sorted by; false: it lacks that.
local function texts_of(db, list, options)
  local texts, find = {}, look_up(db, options.by, options.slot)
  for i = 1, #list do
    texts[i] = find(list[i]) or false
  end
  return texts
end

-- Where an element lacks what it is sorted by, it comes first, or counts as 0. What is equal keeps an order of its own,
-- so that every node comes to the same.
local function sorted(db, list, options)
  local weights = options.by and texts_of(db, list, options) or list
  if not options.alpha then
    weights = score.weights(weights) or error(NOT_NUMBERS, 0)
  end
  return score.order(list, weights, options.descending)
end

-- The elements in their order; unsorted ones as they lie, a list or a sorted set from its end with DESC.
local function arrange(db, list, type, options)
  if options.by == false and type == keys.SET and (options.store or options.in_script) then
    options.by, options.alpha = nil, true -- a set has no order, but what is stored or a script sees must have one
  end
  if options.by ~= false then
    return sorted(db, list, options)
  elseif options.descending and type ~= keys.SET then
    local reversed = {}
    for i = #list, 1, -1 do
      reversed[#reversed + 1] = list[i]
    end
    return reversed
  end
  return list
end

-- ---- the commands

-- The results within LIMIT: null where a pattern of GET means nothing.
local function results(db, list, options)
  local first = math.min(math.max(options.start, 0), #list)
  local count = options.count < 0 and #list or options.count
  local last = first + math.min(count, #list - first)
  if #options.get == 0 then
    return first == 0 and last == #list and list or table.move(list, first + 1, last, 1, {})
  end
  local shown, finds = {}, {}
  for k, pattern in ipairs(options.get) do
    finds[k] = look_up(db, pattern, options.slot)
  end
  for i = first + 1, last do
    for k = 1, #finds do
      shown[#shown + 1] = finds[k](list[i]) or null
    end
  end
  return shown
end

local SORTABLE = { [keys.LIST] = true, [keys.SET] = true, [keys.ZSET] = true }

local function sort(ctx, args, read_only)
  local db = ctx.db
  local options = parse(args, read_only)
  options.slot = ctx.node.executor:confined_slot(args[1])
  options.in_script = args.in_script and ctx:has_change "replies_of_7_4"
  local type = db:type(args[1])
  if type and not SORTABLE[type] then
    return errors.WRONGTYPE
  end
  local list = type and arrange(db, elements.plain(db, args[1], type), type, options) or {}
  local shown = results(db, list, options)
  if not options.store then
    return shown
  elseif #shown == 0 then
    if db:delete(options.store) then
      ctx:notify("g", "del", options.store)
    end
    return 0
  end
  for i, text in ipairs(shown) do
    shown[i] = text ~= null and text or ""
  end
  db:make_way(options.store)
  elements.put_list(db, options.store, shown)
  ctx:notify("l", "sortstore", options.store)
  return #shown
end

-- Of what a call says itself; those that follow from elements are anybody's guess.
local function keys_of_call(args)
  local list, i = { { at = 1, access = "RO access" } }, 2
  local store
  while i <= #args do
    local option = args[i]:upper()
    if option == "STORE" and args[i + 1] then
      store = i + 1
    end
    i = i + ((option == "LIMIT" and 3) or ((option == "STORE" or option == "BY" or option == "GET") and 2) or 1)
  end
  list[2] = store and { at = store, access = "OW update" } or nil
  return list
end

local function first_key()
  return { { at = 1, access = "RO access" } }
end

local BY_OR_GET = { "RO access", "BY and GET build key names from the elements, so the call does not show them" }
local STORE = { "OW update", "The key after STORE, which has no fixed position" }
local CATEGORIES = { "set", "sortedset", "list", "dangerous" }

command.command("SORT", {
  arity = -2, variadic = true, flags = { "write", "denyoom" }, keys = { 1, 1, 1 }, access = "RO access",
  more_keys = { BY_OR_GET, STORE }, getkeys = keys_of_call, group = "generic", acl = CATEGORIES, since = "1.0.0",
  listed = false, cost = costs.sorted,
  syntax = "key [BY pattern] [LIMIT offset count] [(GET pattern)...] [ASC|DESC] [ALPHA] [STORE destination]",
  complexity = complexity.SORT,
  summary = "Orders the elements of a collection, optionally by other keys, and can store the result",
  run = function(ctx, args)
    return sort(ctx, args, false)
  end,
})

command.command("SORT_RO", {
  arity = -2, variadic = true, flags = { "readonly" }, keys = { 1, 1, 1 }, access = "RO access",
  more_keys = { BY_OR_GET }, getkeys = first_key, group = "generic", acl = CATEGORIES, since = "7.0.0",
  listed = false, cost = costs.sorted,
  syntax = "key [BY pattern] [LIMIT offset count] [(GET pattern)...] [ASC|DESC] [ALPHA]", complexity = complexity.SORT,
  summary = "As SORT, without STORE",
  run = function(ctx, args)
    return sort(ctx, args, true)
  end,
})

command.find("sort").pattern_option = pattern_option
