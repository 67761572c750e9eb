-- The prompt's heap(): estimated memory by retaining path. It walks the heap in slices, while the node changes it.
-- An object counts for the first path that reaches it, and the script's variables go first.

local listing = require "lunode.repl.listing"
local locals = require "lunode.repl.tools.locals"
local loop = require "lunode.loop"
local own_files = require "lunode.util.own_files"
local probe = require "lunode.probe"
local secrets = require "lunode.repl.secrets"
local slices = require "lunode.repl.tools.slices"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local address, next, type = probe.address, next, type

local M = {}

local MAX_NESTING, MAX_STEPS, MAX_PATHS, SHOWN = 30, 6, 5000, 10
local RECORD = 32 -- entries; the keys of a larger table are data, not names
local NOISE = 16 << 10 -- bytes of growth
local RETRIES = 3
local BYTES = { string = 25, table = 56, ["function"] = 32, userdata = 120, thread = 1000 }
local ELEMENT, ENTRY, UPVALUE = 20, 32, 24 -- bytes, with the average spare capacity
local TIME_IS_UP = {}

local previous ---@type { time: number, bytes: table<string, integer> }?  the last complete walk of any session

local function child(walk, parent, name)
  local row = parent.children[name]
  if not row and parent.steps < MAX_STEPS and #walk.rows < MAX_PATHS then
    local is_library = name:find "^%(lunode" ~= nil
    row = {
      path = parent.path .. ((parent.steps == 0 or name:find "^%[") and "" or ".") .. secrets.shown(name), bytes = 0,
      objects = 0, steps = is_library and MAX_STEPS or parent.steps + 1, is_library = is_library, children = {},
      has_credentials = secrets.is_sensitive(name), -- the keys of `tokens` are not shown
    }
    parent.children[name], walk.rows[#walk.rows + 1] = row, row
  end
  return row or parent
end

-- One bit for each 16 bytes, in small tables: a set of the objects would double the heap, and stall as it grows.
local function mark(walk, value)
  local at = address(value)
  local page, word, bit = walk.seen[at >> 22], at >> 10 & 4095, 1 << (at >> 4 & 63)
  if not page then
    page = {}
    walk.seen[at >> 22] = page
  end
  local bits = page[word] or 0
  page[word] = bits | bit
  return bits & bit == 0
end

local visit

local function add(walk, value, parent, name, depth)
  walk.count = walk.count + 1
  if walk.count & 255 == 0 then
    walk.pause()
    if loop.clock() > walk.ends then
      error(TIME_IS_UP)
    end
  end
  if BYTES[type(value)] and mark(walk, value) then
    visit(walk, value, name and (parent.children[name] or child(walk, parent, name)) or parent, depth + 1)
  end
end

local function add_entries(walk, object, row, depth, has_weak_keys)
  local size, count = 0, 0
  for _ in next, object do
    size = size + 1
    if size > RECORD then
      break
    end
  end
  for key, value in next, object do
    local is_name = size <= RECORD and type(key) == "string" and not row.has_credentials
      and (row.children[key] or #key < 30 and key:find "^[%a_]+$")
    if not (is_name or has_weak_keys or type(key) == "number") then
      add(walk, key, row, type(key) ~= "string" and "[key]" or nil, depth)
    end
    add(walk, value, row, is_name and key or "[*]", depth)
    count = count + 1
  end
  row.bytes = row.bytes + count * (rawget(object, 1) == nil and ENTRY or ELEMENT)
end

-- `next` raises if its key has left the table during a pause. Another attempt skips what is marked, so it is faster.
local function visit_table(walk, object, row, depth, mode)
  for _ = 1, RETRIES do
    local ok, err = pcall(add_entries, walk, object, row, depth, mode)
    if ok then
      return
    elseif err == TIME_IS_UP or task.is_interrupt(err) then
      error(err, 0)
    end
  end
  row.is_partial = true
end

local function visit_function(walk, fn, row, depth)
  local info = debug.getinfo(fn, "Su")
  local place = locals.place(info.source, info.linedefined)
  row = not place and walk.library or row.is_library and child(walk, walk.root, ("(function %s)"):format(place)) or row
  for i = 1, own_files.path(info.source, "repl/") and 0 or info.nups do
    local name, value = debug.getupvalue(fn, i)
    row.bytes = row.bytes + UPVALUE
    add(walk, value, name == "_ENV" and walk.library or row, name, depth)
  end
  return row
end

local function visit_thread(walk, thread, depth)
  local found = {} -- first, because the stack changes during a pause
  locals.each_on_stack(thread, function(name, value, place)
    found[#found + 1] = { value, place and child(walk, walk.root, ("(task %s)"):format(place)) or walk.library, name }
  end)
  for _, one in ipairs(found) do
    add(walk, one[1], one[2], one[3], depth)
  end
end

function visit(walk, value, row, depth)
  local kind = type(value)
  if kind == "string" then
    row.bytes = row.bytes + #value
  elseif depth > MAX_NESTING then
    return table.insert(walk.pending, { value, row })
  elseif kind == "function" then
    row = visit_function(walk, value, row, depth)
  elseif kind == "thread" then
    visit_thread(walk, value, depth)
  else
    local meta = debug.getmetatable(value)
    local class, mode = meta and rawget(meta, "__name"), meta and rawget(meta, "__mode")
    if class == "lunode.repl.variables" then -- it refers to everything
      return
    elseif type(class) == "string" and class:find "^lunode%." and not class:find "^lunode%.msgpack" then
      -- One of lunode's objects belongs to the script that holds it, but the objects behind it do not.
      local is_behind = row.is_library or row.class and depth > row.class
      row = is_behind and child(walk, walk.root, ("(%s)"):format(class)) or row
      row.steps, row.class = MAX_STEPS, depth
    end
    if kind == "userdata" then
      for i = 1, 8 do
        add(walk, (debug.getuservalue(value, i)), row, nil, depth)
      end
    elseif not (type(mode) == "string" and mode:find "v") then
      visit_table(walk, value, row, depth, mode)
    end
    if meta then
      add(walk, meta, row, nil, depth)
    end
  end
  row.bytes, row.objects = row.bytes + BYTES[kind], row.objects + 1
end

local function run(walk, roots)
  debug.sethook() -- the prompt's time limit would halve the speed, and the slices make it unnecessary
  local pending, registry = walk.pending, debug.getregistry()
  -- Its task refers to the walk's own state, which would grow without end while it is walked.
  mark(walk, walk)
  pending[1] = mark(walk, registry) and { registry, walk.library }
  for _, name in ipairs(sorted.keys(roots)) do
    local value = roots[name]
    pending[#pending + 1] = BYTES[type(value)] and mark(walk, value) and { value, child(walk, walk.root, name) } or nil
  end
  while pending[1] do
    local item = table.remove(pending)
    visit(walk, item[1], item[2], 0)
  end
end

local function is_before(a, b)
  local grown_a, grown_b = math.max(a.growth or 0, NOISE), math.max(b.growth or 0, NOISE)
  return grown_a > grown_b or grown_a == grown_b and a.bytes > b.bytes
end

local function cells_of(row)
  return {
    row.bytes >> 10, row.growth and ("%+d"):format((row.growth + 512) // 1024) or "-", row.objects,
    row.path .. (row.is_partial and " (incomplete: it changes too fast)" or ""),
  }
end

---@param roots table<string, any>  the script's variables
---@param seconds number
---@return { path: string, bytes: integer, growth: integer?, objects: integer }[]  those that have grown come first
function M.take(roots, seconds)
  local walk = {
    rows = {}, seen = {}, pending = {}, count = 0, pause = slices.new(), ends = loop.clock() + seconds,
    root = { path = "", steps = 0, bytes = 0, objects = 0, children = {} },
  }
  walk.library = child(walk, walk.root, "(lunode)")
  local worker <close> = task.spawn(pcall, run, walk, roots)
  local is_complete, err = worker:join()
  if not is_complete and err ~= TIME_IS_UP then
    error(err, 0)
  end
  local rows, bytes, total, before = {}, {}, 0, is_complete and previous or nil
  for i, row in ipairs(walk.rows) do
    rows[i] = {
      path = row.path, bytes = row.bytes, objects = row.objects, is_partial = row.is_partial,
      growth = before and row.bytes - (before.bytes[row.path] or 0),
    }
    bytes[row.path], total = row.bytes, total + row.bytes
  end
  previous = is_complete and { time = loop.clock(), bytes = bytes } or previous
  table.sort(rows, is_before)
  local summary = ("\n%d KiB found, %.0f KiB in Lua's heap, %d KiB resident; %s"):format(total >> 10,
    collectgarbage "count", loop.process().rss >> 10,
    before and ("growth in %.0f s"):format(loop.clock() - before.time) or is_complete and "call it again for the growth"
      or ("incomplete after %g s, so give heap(seconds) more time"):format(seconds))
  return listing.new(rows, function()
    return listing.columns(rows, { "KIB", "GROWTH", "OBJECTS", "PATH" }, cells_of, SHOWN) .. summary
  end)
end

return M
