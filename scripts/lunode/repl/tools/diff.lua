-- The prompt's diff(): each member sends the paths of a value, and `lunode attach` shows those that differ.

local collections = require "lunode.util.collections"
local hash = require "lunode.hash"
local inspect = require "lunode.repl.inspect"
local listing = require "lunode.repl.listing"
local locals = require "lunode.repl.tools.locals"
local secrets = require "lunode.repl.secrets"
local slices = require "lunode.repl.tools.slices"
local sorted = require "lunode.sorted"

local M = {}

local MAX_VALUES, MAX_DEPTH, MAX_KEY = 100000, 32, 60
local BATCH = 16 << 10 -- bytes; the console would split a much longer text, even inside a character
local SHOWN, SHOWN_SKIPPED = 30, 5
local SCALARS = collections.set_of { "string", "number", "boolean" }
local BRIEF = { depth = 1, items = 3, bytes = 40, size = 60, width = math.huge }

local function is_data(value)
  return type(value) == "table" and not secrets.is_opaque(value)
end

-- Whether a value looks the same on all members, whatever data it leads to, as a store or its iterator does.
local function hides_data(value)
  if type(value) == "function" then
    local info = debug.getinfo(value, "S")
    return not locals.place(info.source, info.linedefined)
  elseif type(value) == "userdata" then
    return inspect.inspect(value) ~= "null"
  end
  return type(value) == "thread" or secrets.is_opaque(value)
end

-- Redacted and shortened values look alike, so members compare this.
local function digest(value)
  local kind, text = type(value), ""
  if kind == "string" or kind == "userdata" then
    text = tostring(value)
  elseif kind == "number" then
    text = ("%q"):format(value)
  elseif kind ~= "table" then
    text = inspect.inspect(value)
  end
  return ("%x"):format(hash.of(0, kind, text))
end

-- Masking is costly, and most keys need none.
local function has_secret(key)
  if secrets.is_sensitive(key) then
    return secrets.masked(key) ~= key
  end
  return secrets.shown(key) ~= key
end

local function step(key, is_secret)
  if math.type(key) == "integer" then
    return ("[%d]"):format(key)
  elseif type(key) == "string" and (is_secret or #key > MAX_KEY or has_secret(key)) then
    return ("[key %s]"):format(digest(key))
  elseif type(key) == "string" and key:find "^[%a_][%w_]*$" then
    return "." .. key
  end
  return ("[%s]"):format((inspect.inspect(key, { depth = 0 })))
end

-- Rows repeat their field names, so the walk remembers how each key is shown, and whether it names a secret.
local function about(walk, key)
  local known = walk.keys[key]
    or { step = step(key), is_secret = type(key) == "string" and secrets.is_sensitive(key) }
  walk.keys[key] = known
  return known
end

-- Most values are integers and single words, which need neither masking nor escaping.
local function text_of(value, secret)
  if not secret and math.type(value) == "integer" then
    return tostring(value)
  elseif not secret and type(value) == "string" and #value <= BRIEF.bytes and not value:find "[^%w_.:@-]"
    and not secrets.is_sensitive(value) then
    return '"' .. secrets.shown(value) .. '"'
  end
  return (inspect.inspect(secrets.masked(value, secret), BRIEF))
end

-- A custom node has two stores, so a key may occur again.
local function by_key(records, field)
  local map = {}
  for _, record in ipairs(records) do
    local key = record[field]
    while map[key] do
      key = key .. " (again)"
    end
    map[key] = collections.merge({}, record)
    map[key][field] = nil
  end
  return map
end

-- Returns a copy, because the node changes the table during a pause.
local function entries_of(walk, value, depth)
  local entries, meta = {}, debug.getmetatable(value) or {}
  if rawget(meta, "__cut") then -- see lunode.repl.listing
    error("diff: " .. meta.__cut, 0)
  elseif rawget(meta, "__text") and meta.__key then
    value = by_key(value, meta.__key)
  end
  for key, item in next, value do
    entries[#entries + 1] = { key, item }
    if walk.count + #entries > MAX_VALUES or depth == MAX_DEPTH then
      error(("diff: more than %d values or %d levels; choose a part"):format(MAX_VALUES, MAX_DEPTH), 0)
    end
  end
  return entries
end

local function send_line(walk, line)
  walk.lines[#walk.lines + 1], walk.bytes = line, walk.bytes + #line
  if walk.bytes > BATCH then
    walk.flush()
  end
end

-- Sends the value's line after those inside it, and returns its text. A table's text is made of its entries' texts,
-- because masking is the costly part. `secret` is the name that makes the value one.
local function visit(walk, path, value, secret, depth)
  local entries, texts, follows = {}, {}, nil
  walk.count = walk.count + 1
  if is_data(value) and not walk.ancestors[value] then
    entries = entries_of(walk, value, depth)
  end
  for i, entry in ipairs(entries) do
    local key, item, known = entry[1], entry[2], about(walk, entry[1])
    local name, hides = secret and step(key, true) or known.step, secret
    if known.is_secret then
      hides = secret or key
    elseif type(key) ~= "string" then
      hides = secret or follows
      if type(item) == "string" and secrets.is_sensitive(item) then
        follows = "password"
      end
    end
    if hides_data(item) or not SCALARS[type(key)] then -- different tables are the same step of a path
      send_line(walk, path .. name .. "\t?\n")
    end
    walk.ancestors[value] = true
    local text = visit(walk, path .. name, item, hides, depth + 1)
    walk.ancestors[value] = nil
    if i <= BRIEF.items then
      if is_data(item) and next(item --[[@as table]]) ~= nil then
        text = "{ … }"
      end
      texts[i] = key == i and text or name:gsub("^%.", "") .. " = " .. text
    end
  end
  texts[#texts + 1] = #entries > #texts and inspect.more(#entries - #texts) or nil
  local shown
  if entries[1] and not secret then
    shown = "{ " .. table.concat(texts, ", ") .. " }"
  else
    shown = text_of(value, secret)
  end
  send_line(walk, ("%s\t%s\t%s\n"):format(path, digest(value), shown))
  walk.pause()
  return shown
end

---In a member: sends a line "PATH\tDIGEST\tTEXT" for the value, and for each value inside it. A line "PATH\t?" says
---that equal digests prove nothing there.
---@param session table  a lunode.repl.session
---@param value any
function M.send(session, value)
  if not session.format.is_shared then
    error("diff compares several members, once in an input: attach to all of them, and enter none", 0)
  elseif type(value) == "string" and session.code:find "diff%s*%(?%s*[\"']" then -- quoted, as for watch
    value = assert(load("return " .. value, "=expression", "t", session.env))()
  end
  if hides_data(value) then
    local what = type(value) == "function" and "functions that are not the script's" or "lunode's own objects"
    error(("diff: %s cannot be compared; choose data, such as self.state or rows()"):format(what), 0)
  end
  session.format.is_shared = false
  local walk = { count = 0, lines = {}, bytes = 0, keys = {}, ancestors = {}, pause = slices.new() }
  function walk.flush()
    session.print(table.concat(walk.lines), { diff = true })
    walk.lines, walk.bytes = {}, 0
  end
  visit(walk, "", value, nil, 0)
  walk.flush()
end

-- A table that a member lacks is one difference, whatever it contains.
local function is_inside(differing, path)
  for at in path:gmatch "()[.[]" do
    if differing[path:sub(1, at - 1)] then
      return true
    end
  end
  return false
end

local function name_of(path)
  return path == "" and "(the value)" or (path:gsub("^%.", ""))
end

-- Numbers the different values that are shortened to the same text, to show which members agree.
local function tell_apart(row, ids)
  local variants, values = {}, {} -- digests by text; texts by id
  for _, id in ipairs(ids) do
    local text = row.values[id]
    if text then
      variants[text] = variants[text] or {}
      if not collections.index_of(variants[text], row.digests[id]) then
        table.insert(variants[text], row.digests[id])
      end
    end
  end
  for id, text in pairs(row.values) do
    values[id] = text
    if variants[text][2] and text ~= "(redacted)" then -- that is the whole cell of a secret in every tool
      values[id] = ("%s (variant %d)"):format(text, collections.index_of(variants[text], row.digests[id]))
    end
  end
  return values
end

local function describe_skipped(names)
  local shown = table.move(names, 1, SHOWN_SKIPPED, 1, {})
  if #names > #shown then
    table.insert(shown, inspect.more(#names - #shown))
  end
  return ("these cannot be compared, and may differ: %s; choose data, such as rows()"):format(table.concat(shown, ", "))
end

---In `lunode attach`: compares the members' lines.
---@param ids string[]
---@param texts table<string, string[]>  by id
---@return { path: string, values: table<string, string> }[]  a listing
function M.compare(ids, texts)
  local by_path, differing, hidden, total = {}, {}, {}, 0
  for _, id in ipairs(ids) do
    for path, sum, text in table.concat(texts[id]):gmatch "([^\t\n]*)\t([%x?]+)\t?([^\n]*)\n" do
      if sum == "?" then
        hidden[path] = true
      else
        total = total + (by_path[path] and 0 or 1)
        local row = by_path[path] or { values = {}, digests = {}, first = sum, equal = 0 }
        by_path[path], row.values[id], row.digests[id] = row, text, sum
        row.equal = row.equal + (sum == row.first and 1 or 0)
        differing[path] = row.equal < #ids or nil
      end
    end
  end
  local rows, skipped = {}, {}
  for _, path in ipairs(sorted.keys(differing)) do
    if not is_inside(differing, path) then
      table.insert(rows, { path = path, values = tell_apart(by_path[path], ids) })
    end
  end
  for _, path in ipairs(sorted.keys(hidden)) do
    if not differing[path] then
      table.insert(skipped, name_of(path))
    end
  end
  local function cells_of(row)
    local cells = { name_of(row.path) }
    for i, id in ipairs(ids) do
      cells[i + 1] = row.values[id] or "nil"
    end
    return cells
  end
  listing.new(rows, function()
    local summary = ("%d of %d paths differ on %s"):format(#rows, total - #skipped, table.concat(ids, ", "))
    if not rows[1] then
      return summary
    end
    local text = listing.columns(rows, { "PATH", table.unpack(ids) }, cells_of, SHOWN)
    return text:gsub(" in the returned table$", "; --format json prints all") .. "\n" .. summary
  end)
  if skipped[1] then
    listing.cut(rows, describe_skipped(skipped))
  end
  return rows
end

return M
