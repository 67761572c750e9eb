-- The consoles of several nodes as one backend of a prompt: evaluates on all of them at once, and shows a row for each.

local collections = require "lunode.util.collections"
local diff = require "lunode.repl.tools.diff"
local json = require "lunode.repl.json"
local loop = require "lunode.loop"
local remotes = require "lunode.repl.remote"
local task = require "lunode.task"

local M = {}

local INDENT = #"MEMBER  "
local DELAY = 0.3 -- seconds that a line of a timeline waits for earlier ones from other members

---@class lunode.repl.member : lunode.repl.target
---@field id string
---@field is_unnamed? boolean  its id is the argument of `lunode attach`, until the node has sent its own
---@field remote? lunode.repl.remote

---@class lunode.repl.members : lunode.repl.backend
---@field private list lunode.repl.member[]
---@field private entered lunode.repl.member?
---@field private timeline { time: number, due: number, text: string }[]  not printed yet
---@field private printed table<string, true>  the help texts of this evaluation
---@field private paths table<string, string[]>  the output of this evaluation's diff(), by member
---@field private writers table<string, lunode.repl.member>  by scope: the one on which this evaluation may write
---@field private stopped table<lunode.repl.member, true?>  another member of their scope writes for them
---@field private refused table<lunode.repl.member, lunode.repl.outcome?>  their data may be left without the write
---@field private seconds number
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.members" }

local function flush(self, now)
  local lines, last = self.timeline, 0
  table.sort(lines, function(a, b) return a.time < b.time or a.time == b.time and a.due < b.due end)
  for i, line in ipairs(lines) do
    last = line.due <= now and i or last
  end
  for i = 1, last do
    io.stdout:write(lines[i].text)
  end
  self.timeline = table.move(lines, last + 1, #lines, 1, {})
end

local function on_print(self, member, text, about)
  local id = member.id:gsub("%%", "%%%%")
  if about.diff then
    self.paths[member.id] = self.paths[member.id] or {}
    table.insert(self.paths[member.id], text)
  elseif math.type(about.time) and about.time > 0 then
    text = text:gsub("  ", "  " .. id .. "  ", 1)
    table.insert(self.timeline, { time = about.time, due = loop.clock() + DELAY, text = text })
  elseif not about.once then
    io.stdout:write(self.entered and text or (text:gsub("[^\n]+", id .. ": %0")))
  elseif not self.printed[text] then
    self.printed[text] = true
    io.stdout:write(text)
  end
end

local function find(self, id)
  for _, member in ipairs(self.list) do
    if member.id == id then
      return member
    end
  end
end

local UNKNOWN_SCOPE = ""
local REFUSED = "stopped before a replicated write, because it is unknown whether that of %s reaches this member; "
  .. "check the result, and use enter %q to write here"

-- A replicated write reaches all members of its scope by itself, so only the first of them that asks may send it. A
-- member that names no scope, as in older versions, may share its data with any other.
local function may_write(self, member, scope)
  scope = type(scope) == "string" and scope or UNKNOWN_SCOPE
  local rival = self.writers[UNKNOWN_SCOPE] or scope == UNKNOWN_SCOPE and select(2, next(self.writers))
  if rival then
    self.refused[member] = { status = "error", text = REFUSED:format(rival.id, member.id) }
  elseif self.writers[scope] then
    self.stopped[member] = true
  else
    self.writers[scope] = member
  end
  return self.writers[scope] == member
end

-- A member that has restarted is attached again, with new globals.
local function attach(self, member)
  local err
  if not member.remote or member.remote.gone then
    member.remote, err = remotes.open(member, self.seconds, function(...) on_print(self, member, ...) end,
      function(_, scope) return may_write(self, member, scope) end)
  end
  local id = member.is_unnamed and member.remote and member.remote.member
  if id and not find(self, id) then
    member.id, member.is_unnamed = id, false
  end
  return member.remote, err
end

local function eval_on(self, member, code, format)
  local remote, err = attach(self, member)
  return remote and remote:eval(code, collections.merge({ member = member.id, can_confirm = true }, format))
    or { status = "down", text = err }
end

-- Returns the outcomes of fn(self, member, ...) for all members of a list, which run concurrently.
local function on_each(self, list, fn, ...)
  local workers, results = {}, {}
  local _ <close> = loop.timer(DELAY, function() flush(self, loop.clock()) end, DELAY / 3)
  local _ <close> = setmetatable({}, { __close = function()
    for _, worker in ipairs(workers) do
      worker:cancel()
    end
    flush(self, math.huge)
  end })
  for i, member in ipairs(list) do
    workers[i] = task.spawn(fn, self, member, ...)
  end
  for i, worker in ipairs(workers) do
    results[i] = worker:join()
  end
  return results
end

local function enter(self, id)
  local member, ids = find(self, id), {}
  if member or id == "" then
    self.entered, self.name = member, member and id or "cluster"
    return { status = "ok", text = "" }
  end
  for i, other in ipairs(self.list) do
    ids[i] = other.id
  end
  return { status = "error", text = ("there is no member %s; the members are %s"):format(id, table.concat(ids, ", ")) }
end

local function row_of(id, outcome, width, is_json)
  if is_json then
    local field = outcome.status == "ok" and '"results":[' .. outcome.text:gsub("\n", ",") .. "]"
      or '"error":' .. json.encode(outcome.text)
    return ('{"member":%s,"status":"%s",%s}'):format(json.encode(id), outcome.status, field)
  end
  local text = outcome.status == "ok" and outcome.text or outcome.status .. ": " .. outcome.text
  return ((id .. (" "):rep(width - #id) .. text:gsub("\n", "\n" .. (" "):rep(width))):gsub(" +$", ""))
end

-- The end of a string, a word, or a path such as `n2.users["ann"].age`. The code has no escape sequences.
local function token_end(code, at, is_path)
  local quote, level = code:match("^[\"']", at), code:match("^%[(=*)%[", at)
  if quote or level then
    return select(2, code:find(quote or ("]" .. level .. "]"), at + 1, true)) or #code
  end
  local after = code:match(is_path and "^#?[%w_]+()" or "^[.:]?[%w_]+()", at) or code:match("^%.%.()", at)
    or code:match("^%-%-[^\n]*()", at)
  while after do
    at, after = after - 1, is_path and (code:match("^[.:][%a_][%w_]*()", after) or code:match("^%b[]()", after)
      or code:match("^%b()()", after) or code:match('^ ?%b""()', after))
  end
  return at
end

local ONLY_MATH = setmetatable({ math = math }, { __index = error })

-- Replaces each path that starts with the name of a member other than `home` by its value there.
local function fetch_paths(self, code, home)
  local parts, at, plain, others = {}, 1, code:gsub("\\.", "__"), {}
  for _, member in ipairs(self.list) do
    local is_variable = plain:find("%f[%w_.]" .. member.id:gsub("%p", "%%%0") .. "%s*=[^=]")
    others[member.id] = member ~= home and not is_variable and member
  end
  while at <= #code do
    local member = others[plain:match("^#?([%w_]+)%.[%a_]", at)]
    local last = token_end(plain, at, member)
    local text = code:sub(at, last)
    if member then
      local outcome = eval_on(self, member, "{ " .. text .. " }", {})
      local ok, list = pcall(load("return " .. outcome.text, "=value", "t", ONLY_MATH) or error)
      if outcome.status ~= "ok" then
        return nil, ("%s: %s"):format(text, outcome.text)
      elseif not (ok and list) or type(list[1]) == "table" or outcome.text:find("(redacted)", 1, true) then
        return nil, text .. " is not a number, a boolean or a short string; compare such values with diff(expression)"
      end
      text = ("(%q)"):format(list[1])
    end
    parts[#parts + 1], at = text, last + 1
  end
  return table.concat(parts)
end

-- Returns the note for which JSON has no place.
local function print_diff(self, outcomes, format)
  local ids = {}
  for i, member in ipairs(self.list) do
    ids[#ids + 1] = outcomes[i].status == "ok" and self.paths[member.id] and member.id or nil
  end
  if ids[2] then
    local rows = diff.compare(ids, self.paths)
    print(format.json and json.encode(rows) or getmetatable(rows).__text(rows, format.terminal and format.width or nil))
    return format.json and getmetatable(rows).__cut or nil
  end
end

---@param code string
---@param format lunode.repl.format
---@return lunode.repl.outcome  "ok" only if every member has evaluated the code without an error
function methods:eval(code, format)
  local id = code:match "^%s*enter%s*%(%s*[\"']?([^\"'()]*)[\"']?%s*%)%s*$"
    or code:match "^%s*enter%s*[\"']([^\"']*).%s*$"
  if id then
    return enter(self, id)
  end
  self.printed, self.paths = {}, {}
  self.writers, self.stopped, self.refused = {}, {}, {}
  local one = find(self, code:match "^[%s#]*([%w_]+)%." or code:match "^%s*([%w_]+)%s*$") or self.entered
  local input, err = fetch_paths(self, code, one)
  if not input then
    return { status = "error", text = err }
  end
  local outcomes = on_each(self, one and { one } or self.list, eval_on, input, one and format
    or collections.merge(collections.merge({}, format), { is_shared = #self.list > 1, width = format.width - INDENT }))
  if one then
    outcomes[1].status = outcomes[1].status == "down" and "error" or outcomes[1].status
    return outcomes[1]
  end
  local note = print_diff(self, outcomes, format)
  local writers = {}
  local groups, by_error, width, failed, has_output = {}, {}, INDENT, {}, false
  for i, member in ipairs(self.list) do
    if not self.stopped[member] then
      local outcome = self.refused[member] or outcomes[i]
      local key = outcome.status ~= "ok" and not format.json and outcome.text or i
      local group = by_error[key] or { outcome = outcome }
      groups[#groups + 1] = not group.ids and group or nil
      by_error[key], group.ids = group, (group.ids and group.ids .. "," or "") .. member.id
      failed[#failed + 1] = (outcome.status ~= "ok" or outcome.has_failed) and member.id or nil
      writers[#writers + 1] = outcome.writes and member.id or nil
      width, has_output, note = math.max(width, #group.ids + 2), has_output or outcome.text ~= "", note or outcome.note
    end
  end
  local rows = { not format.json and "MEMBER" .. (" "):rep(width - #"MEMBER") .. "RESULT" or nil }
  for _, group in ipairs(groups) do
    rows[#rows + 1] = row_of(group.ids, group.outcome, width, format.json)
  end
  if has_output then
    print(table.concat(rows, "\n"))
  end
  if writers[2] then -- they are in different groups, or of an older version, which asks only on a terminal
    note = ("each of %s has sent this replicated write; enter %q selects one member"):format(
      table.concat(writers, ", "), writers[1])
  elseif writers[1] and next(self.stopped) then
    note = ("only %s has sent this replicated write; the other members stopped before it"):format(writers[1])
  elseif format.terminal and not (has_output or next(self.printed) or next(self.paths)) then
    note = note or ("this ran on each of the %d members"):format(#self.list)
  end
  local text = failed[1] and "failed on " .. table.concat(failed, ", ") or ""
  return { status = failed[1] and "error" or "ok", text = text, note = note }
end

---@param before string
---@return lunode.repl.completion
function methods:complete(before)
  for _, member in ipairs(self.entered and { self.entered } or self.list) do
    if not member.is_stuck and attach(self, member) then
      return member.remote:complete(before)
    end
  end
  return { insert = "", names = {} }
end

function methods:close()
  for _, member in ipairs(self.list) do
    if member.remote then
      member.remote:close()
    end
  end
end

---Attaches to the members that are running. In a task.
---@param list lunode.repl.member[]
---@param seconds number  that an evaluation may take
---@return lunode.repl.members? members  nil if none is running
---@return string? err
function M.open(list, seconds)
  local self = setmetatable({
    list = list, seconds = seconds, name = "cluster", timeline = {}, printed = {}, paths = {},
    writers = {}, stopped = {}, refused = {},
  }, metatable)
  local errors = on_each(self, list, function(...) return select(2, attach(...)) or "" end)
  if collections.set_of(errors)[""] then
    return self
  end
  return nil, list[1].is_unnamed and table.concat(errors, "; ") or errors[#errors]
end

return M
