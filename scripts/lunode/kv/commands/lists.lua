-- Commands on the ends of lists, but for those that block: kv.commands.list_waits has these, and list_elements those on
-- elements where they are.
local command = require "lunode.kv.command"
local errors = require "lunode.kv.errors"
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
    local collections, count, created = db.collections
    if not collections.kept[key] or db.keeps_stale_hints then -- else it is large
      count, created = db.push_packed(db.lists, db.now, key, at_left, args or element)
    end
    if count then
      db:wrote(key, created)
    else
      -- Before keys format 5, the layout of a new list did not depend on an element that came as a view.
      local c = collections.kept[key] and collections:open(key, LIST)
        or list.create(db, key, (db.format_5 or args or type(element) == "string") and #words(element) or nil)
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

local PUSH_COMPLEXITY = "O(1) for each element added, so O(N) to add N elements when the command is called with "
  .. "multiple arguments."

for name, about in pairs {
  LPUSH = { at_left = true, summary = "Prepend one or multiple elements to a list" },
  RPUSH = { at_left = false, summary = "Append one or multiple elements to a list" },
} do
  local at_left = about.at_left
  command.command(name, {
    arity = -3, flags = FAST_WRITE, keys = KEY, access = "RW insert", group = "list",
    since = "1.0.0", complexity = PUSH_COMPLEXITY, summary = about.summary,
    grammar = "string view ...", run = PUSH[at_left],
  })
end

for name, about in pairs {
  LPUSHX = { at_left = true, summary = "Prepend an element to a list, only if the list exists" },
  RPUSHX = { at_left = false, summary = "Append an element to a list, only if the list exists" },
} do
  local at_left = about.at_left
  command.command(name, {
    arity = -3, flags = FAST_WRITE, keys = KEY, access = "RW insert", group = "list",
    since = "2.2.0", complexity = PUSH_COMPLEXITY, summary = about.summary,
    grammar = "string string ...",
    run = function(ctx, key, element, args)
      return list.exists(ctx.db, key) and PUSH[at_left](ctx, key, element, args) or 0
    end,
  })
end

-- nil: it is no small list, or it expires and all of its elements are wanted.
local function pop_small(ctx, key, at_left, count)
  local db = ctx.db
  local all = db.format_4 and db.lists:entries(db.now, key)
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
---@param replied? boolean  they are for a reply alone
---@return any  a list; or if they are for a reply, perhaps a view; nil: there is no such list
function M.pop(ctx, key, at_left, count, replied)
  local few = count > 0 and pop_small(ctx, key, at_left, count)
  local c = not few and ctx.db.collections:open(key, LIST)
  if not c or count == 0 then
    return few or c and {}
  end
  local elements = list.pop(ctx.db, c, at_left, count, replied and not ctx.keeps)
  small.removed(ctx, c, "l", POPPED[at_left])
  return elements
end

---Takes the element at an end of a list, and tells of it.
---@param ctx lunode.kv.ctx
---@param key any  a string or a view
---@param at_left boolean
---@param view? boolean  the element may be one
---@return any element  nil: there is no such list
function M.pop_one(ctx, key, at_left, view)
  local db = ctx.db
  local element, left = db.pop_packed(db.lists, db.now, key, not at_left, view)
  if element then
    small.took(ctx, "l", POPPED[at_left], key, left)
  elseif element == nil then
    local c = db.collections:open(words(key), LIST)
    if c then
      element = list.take(db, c, at_left, view)
      small.removed(ctx, c, "l", POPPED[at_left])
    end
  end
  return element or nil
end

for name, about in pairs {
  LPOP = { at_left = true, summary = "Remove and get the first elements in a list" },
  RPOP = { at_left = false, summary = "Remove and get the last elements in a list" },
} do
  local at_left = about.at_left
  local wrong_arity = resp.error(("ERR wrong number of arguments for '%s' command"):format(name:lower()))
  command.command(name, {
    arity = -2, flags = { "write", "fast" }, keys = KEY, access = "RW access delete", group = "list", since = "1.0.0",
    complexity = "O(N) where N is the number of elements returned", summary = about.summary,
    views = true,
    run = function(ctx, key, count, excess)
      if not count then
        return M.pop_one(ctx, key, at_left, not ctx.keeps)
      end
      return excess and wrong_arity
        or M.pop(ctx, words(key), at_left, numbers.at_least(count, 0, errors.NOT_POSITIVE), true) or null_array
    end,
  })
end

-- ---- between lists

local SIDES = { LEFT = true, RIGHT = false }
M.SIDES = SIDES

---Whether a command's word says LEFT; raises where it says neither that nor RIGHT.
---@param word string?
---@return boolean at_left
function M.side(word)
  local at_left = SIDES[SIDES[word] ~= nil and word or word and word:upper()]
  if at_left == nil then
    error(errors.SYNTAX, 0)
  end
  return at_left
end

-- From a small list, perhaps to itself. The target comes first: it may be no list.
local function move_small(ctx, source, target, from_left, to_left)
  local db = ctx.db
  local _, element = db.lists:at(db.now, source, from_left and 0 or -1)
  PUSH[to_left](ctx, target, element)
  M.pop_one(ctx, source, from_left)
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
  complexity = "O(1)", summary = "Pop an element from a list, push it to another list and return it",
  run = function(ctx, source, target, from, to)
    local from_left, to_left = M.side(from), M.side(to)
    return M.move(ctx, source, target, from_left, to_left)
  end,
})

command.command("RPOPLPUSH", {
  arity = 3, flags = WRITE, keys = { 1, 2, 1 }, access = MOVE_ACCESS, group = "list", since = "1.2.0",
  complexity = "O(1)", summary = "Remove the last element in a list, prepend it to another list and return it",
  deprecated = { since = "6.2.0", replaced_by = "`LMOVE` with the `RIGHT` and `LEFT` arguments" },
  run = function(ctx, source, target)
    return M.move(ctx, source, target, false, true)
  end,
})

---Takes elements off the first of the lists that there is: LMPOP's reply, or nil.
---@param ctx lunode.kv.ctx
---@param names string[]
---@param at_left boolean
---@param count integer
---@param replied? boolean  it is for a reply alone
---@return table?
function M.pop_first(ctx, names, at_left, count, replied)
  for _, key in ipairs(names) do
    local elements = M.pop(ctx, key, at_left, count, replied)
    if elements then
      return { key, elements }
    end
  end
end

command.command("LMPOP", {
  arity = -4, variadic = true, flags = { "write" }, numkeys = { 1, "RW access delete" }, group = "list",
  since = "7.0.0",
  complexity = "O(N+M) where N is the number of provided keys and M is the number of elements returned.",
  summary = "Pop elements from a list",
  run = function(ctx, args)
    local names, at_left, count = small.mpop_options(args, 1, SIDES)
    return M.pop_first(ctx, names, at_left, count, true) or null_array
  end,
})

return M
