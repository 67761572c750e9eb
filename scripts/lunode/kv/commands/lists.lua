-- Commands on the ends of lists, but for those that block: kv.commands.list_waits has these, and list_elements those on
-- elements where they are.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local grammar = require "lunode.kv.grammar"
local keys = require "lunode.kv.keys"
local list = require "lunode.kv.data.list"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local small = require "lunode.kv.commands.small"

local null_array, words = resp.null_array, resp.words
local LIST = keys.LIST

local WRITE = { "write", "denyoom" }
local FAST_WRITE = { "write", "denyoom", "fast" }
local KEY = { 1, 1, 1 }

local PUSHED = { [true] = "lpush", [false] = "rpush" }
local POPPED = { [true] = "lpop", [false] = "rpop" }

local M = {}

-- ---- at the ends

-- A handler that pushes one element, or all of `args`: the key, then elements. It returns how many there are now.
local function pusher(at_left)
  return function(ctx, key, element, args)
    local db = ctx.db
    local count, created = db.push_packed(db.lists, db.now, key, at_left, args or element)
    if count then
      db:wrote(key, created)
    else
      local collections = db.collections
      key = words(key)
      -- Before keys format 5, the layout of a new list did not depend on an element that came as a view.
      local c = collections.kept[key] and collections:open(key, LIST)
        or list.create(db, key, (db.sized_lists or args or type(element) == "string") and #words(element) or nil)
      if args then
        list.push_all(db, c, at_left, args, 1)
      else
        list.push(db, c, at_left, element)
      end
      collections:changed(c)
      count = c.count
    end
    if ctx.notifies then
      ctx:notify("l", PUSHED[at_left], key)
    end
    return count
  end
end

local PUSH = { [true] = pusher(true), [false] = pusher(false) }

for name, entry in pairs {
  LPUSH = { true, summary = "Puts elements at the head of a list" },
  RPUSH = { false, summary = "Puts elements at the tail of a list" },
  LPUSHX = { true, summary = "As LPUSH, but creates no list" },
  RPUSHX = { false, summary = "As RPUSH, but creates no list" },
} do
  local push, creates = PUSH[entry[1]], not name:find "X"
  command.command(name, {
    syntax = "key element...", complexity = complexity.LIST_ELEMENTS, summary = entry.summary,
    arity = -3, flags = FAST_WRITE, keys = KEY, access = "RW insert", group = "list", grammar = "view view ...",
    since = creates and "1.0.0" or "2.2.0",
    run = creates and push or function(ctx, key, element, args)
      return list.exists(ctx.db, (words(key))) and push(ctx, key, element, args) or 0
    end,
  })
end

-- nil: it is no small list, or it expires and all of its elements are wanted.
local function pop_small(ctx, key, at_left, count)
  local db = ctx.db
  local all = db.small_results and db.lists:entries(db.now, key)
  count = all and math.min(count, #all)
  local left = all and db.lists:splice(db.now, key, at_left and 0 or #all - count, count)
  if not left then
    return nil
  end
  small.took(ctx, "l", POPPED[at_left], key, left)
  local elements = {}
  for i = 1, count do
    elements[i] = all[at_left and i or #all + 1 - i]
  end
  return elements
end

---Takes several elements off an end of a list, and tells of it. Raises WRONGTYPE.
---@param ctx lunode.kv.ctx
---@param key string
---@param at_left boolean
---@param count integer
---@return any reply  nil: there is no such list
function M.pop(ctx, key, at_left, count)
  local few = count > 0 and pop_small(ctx, key, at_left, count)
  local c = not few and ctx.db.collections:open(key, LIST)
  if not c or count == 0 then
    return few or c and {}
  end
  local elements = list.pop(ctx.db, c, at_left, count)
  small.removed(ctx, c, "l", POPPED[at_left])
  return elements
end

---The handlers of LPOP (true) and RPOP (false). The element may be a view.
---@type table<boolean, fun(ctx: lunode.kv.ctx, key: any): any>
M.POP = {}

for name, entry in pairs {
  LPOP = { true, summary = "Takes elements from the head of a list" },
  RPOP = { false, summary = "Takes elements from the tail of a list" },
} do
  local at_left = entry[1]
  local event = POPPED[at_left]
  local wrong_arity = resp.error(("ERR wrong number of arguments for '%s' command"):format(name:lower()))
  M.POP[at_left] = function(ctx, key, count, excess)
    if count then
      return excess and wrong_arity
        or M.pop(ctx, words(key), at_left, numbers.at_least(count, 0, errors.NOT_POSITIVE)) or null_array
    end
    local db = ctx.db
    local element, left = db.pop_packed(db.lists, db.now, key, not at_left, true)
    local c = element == nil and db.collections:open(words(key), LIST)
    if element then
      small.took(ctx, "l", event, key, left)
    elseif c then
      element = list.take(db, c, at_left, true)
      small.removed(ctx, c, "l", event)
    end
    return element or nil
  end
  command.command(name, {
    arity = -2, flags = { "write", "fast" }, keys = KEY, access = "RW access delete", group = "list", since = "1.0.0",
    frees = true, syntax = "key [count]", complexity = complexity.LIST_ELEMENTS, summary = entry.summary,
    views = true, run = M.POP[at_left],
  })
end

-- ---- between lists

---Whether an argument is LEFT. Raises unless it is that or RIGHT.
M.side = grammar.choice { LEFT = true, RIGHT = false }

-- From a small list, perhaps to itself. The target comes first: it may be no list.
local function move_small(ctx, source, target, from_left, to_left)
  local db = ctx.db
  local _, element = db.lists:at(db.now, source, from_left and 0 or -1)
  PUSH[to_left](ctx, target, element)
  M.POP[from_left](ctx, source)
  return element
end

---Moves an element from an end of one list to an end of another.
---@param ctx lunode.kv.ctx
---@param source string
---@param target string
---@param from_left boolean
---@param to_left boolean
---@return string? element  nil: there is none
function M.move(ctx, source, target, from_left, to_left)
  local db = ctx.db
  local collections = db.collections
  if db.lists:count(db.now, source) then
    return move_small(ctx, source, target, from_left, to_left)
  end
  local c = collections:open(source, LIST)
  if c == nil then
    return nil
  end
  local other = source == target and c or list.create(db, target)
  local element = list.take(db, c, from_left)
  list.push(db, other, to_left, element)
  if other ~= c then
    collections:changed(other)
  end
  ctx:notify("l", PUSHED[to_left], target)
  small.removed(ctx, c, "l", POPPED[from_left])
  return element
end

local MOVE_ACCESS = { "RW access delete", "RW insert" }

command.command("LMOVE", {
  arity = 5, flags = WRITE, keys = { 1, 2, 1 }, access = MOVE_ACCESS, group = "list", since = "6.2.0",
  syntax = "source destination (LEFT|RIGHT) (LEFT|RIGHT)", complexity = complexity.LIST_CHUNK,
  summary = "Transfers an element from an end of one list to an end of another",
  grammar = { "string string side side", side = M.side }, run = M.move,
})

command.command("RPOPLPUSH", {
  arity = 3, flags = WRITE, keys = { 1, 2, 1 }, access = MOVE_ACCESS, group = "list", since = "1.2.0",
  deprecated = { since = "6.2.0", replaced_by = "`LMOVE source destination RIGHT LEFT`" },
  syntax = "source destination", complexity = complexity.LIST_CHUNK,
  summary = "Transfers the tail of one list to the head of another",
  run = function(ctx, source, target)
    return M.move(ctx, source, target, false, true)
  end,
})

---Takes elements off the first of the lists that there is: LMPOP's reply, or nil.
---@param ctx lunode.kv.ctx
---@param names string[]
---@param at_left boolean
---@param count integer
---@return table?
function M.pop_first(ctx, names, at_left, count)
  for _, key in ipairs(names) do
    local elements = M.pop(ctx, key, at_left, count)
    if elements then
      return { key, elements }
    end
  end
end

command.command("LMPOP", {
  arity = -4, variadic = true, flags = { "write" }, numkeys = { 1, "RW access delete" }, group = "list",
  since = "7.0.0", syntax = "numkeys key... (LEFT|RIGHT) [COUNT count]", complexity = complexity.LIST_ELEMENTS,
  summary = "Takes elements from an end of the first list that has any",
  run = function(ctx, args)
    return M.pop_first(ctx, small.mpop_options(args, 1, M.side)) or null_array
  end,
})

return M
