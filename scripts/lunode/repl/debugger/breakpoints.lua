-- The lines at which the simulator's prompt stops or finds a change, and what it says if it has seen no such line.

local collections = require "lunode.util.collections"
local names = require "lunode.repl.names"
local own_files = require "lunode.util.own_files"
local sorted = require "lunode.sorted"
local source_lines = require "lunode.repl.source_lines"

local M = {}

local MAX_LEVELS, MAX_CALLERS, MAX_FILES = 30, 3, 8

---@class lunode.repl.position
---@field at integer  the event
---@field time number
---@field node string
---@field frames { file: string, line: integer, source: string? }[]  the line, and those of its callers
---@field inner table[]?  the last lines of a call on this line, if the prompt cannot tell them from the rest of it
---@field locals string[]
---@field is_repeated boolean?  in this event. Lua also reports a line again when a call on it returns

---@class lunode.repl.breakpoint
---@field on_line lunode.repl.on_line
---@field hit lunode.repl.position?
---@field package place { file: string, line: integer, text: string }
---@field package entered string?
---@field package files table<string, table<integer, true>|false>  that have run; the place's have their lines
---@field package others table<string, true>  the nodes other than the entered one that have run the line
---@field package was_false boolean?  the condition, at some pass
---@field package err any  that the condition has raised last

-- A service's scripts come from its log, under names that are relative to their project.
local function frame_of(node, file, line)
  local text_file = node.env.package.loaded["lunode.util.text_file"]
  return { file = file, line = line, source = text_file and text_file.running and text_file.running(file) }
end

-- The line that the current node is about to run. Without a thread, it has no locals and no callers.
local function position_of(timeline, file, line, thread)
  local node = assert(timeline.world.cpu.node)
  local frames, locals = { frame_of(node, file, line) }, {}
  if thread then
    locals = source_lines.describe_locals(thread, 0)
    for level = 1, MAX_LEVELS do
      local info = debug.getinfo(thread, level, "Sl")
      if not info or own_files.path(info.source) == "sim/os/loop.lua" then -- the test's own lines follow
        break
      end
      local path = info.source:match "^@(.*)"
      if path and source_lines.is_script(path) then
        frames[#frames + 1] = frame_of(node, path, info.currentline)
      end
    end
  end
  return { at = timeline.at + 1, time = timeline.world.now, node = node.name, frames = frames, locals = locals }
end

---Returns a function to call before each line, and without arguments after a handler. It returns the line that has run
---since its last call. In a handler, returns are not reported, so that line may have continued in its caller.
---@param timeline lunode.repl.timeline
---@return fun(file: string?, line: integer?, thread: thread?): lunode.repl.position?
function M.follower(timeline)
  local last, last_thread, by_depth = nil, nil, {}
  return function(file, line, thread)
    local ran, now = last, file and position_of(timeline, file, line, thread) or nil
    local depth = now and #now.frames or 1
    if last_thread and (thread or last_thread) ~= last_thread then
      by_depth = {}
    elseif ran and last_thread and #ran.frames > depth and by_depth[depth] then
      local inner = table.move(ran.frames, 1, #ran.frames - depth, 1, {})
      ran = collections.merge({ inner = inner }, by_depth[depth])
    end
    last, last_thread, by_depth[depth] = now, thread, now
    return ran
  end
end

---@param position lunode.repl.position
---@param at? integer  the current event, if it may be a later one
---@return string
function M.describe(position, at)
  local function quote(frame)
    return source_lines.quote(frame.file, frame.line, frame.source)
  end
  local lines = { ("%s at %s"):format(position.node, quote(position.frames[1])), table.unpack(position.locals) }
  for _, frame in ipairs(position.inner or {}) do
    lines[#lines + 1] = "or in its call, at " .. quote(frame)
  end
  for i = 2, math.min(#position.frames, 1 + MAX_CALLERS) do
    lines[#lines + 1] = "called from " .. quote(position.frames[i])
  end
  if at and at ~= position.at then
    lines[#lines + 1] = ("this line ran at event %d, at %.6f s"):format(position.at, position.time)
  elseif position.is_repeated then
    lines[#lines + 1] = "this event may run the line more than once; a condition selects another pass"
  end
  return table.concat(lines, "\n  ") .. "\n"
end

local function ends_with(text, tail)
  return text:sub(-#tail) == tail
end

local function lines_of(self, file)
  if self.files[file] == nil then
    local path = "/" .. file:gsub("^%./", "")
    self.files[file] = (ends_with(path, self.place.file) or ends_with(self.place.file, path)) and {}
  end
  return self.files[file]
end

---@param timeline lunode.repl.timeline
---@param place { file: string, line: integer, text: string }
---@param condition string?  it sees the variables of the line
---@param entered string?  the only node that counts
---@param keeps_last boolean  `hit` is the last pass, and not the first
---@return lunode.repl.breakpoint
function M.new(timeline, place, condition, entered, keeps_last)
  local self = { place = place, entered = entered, files = {}, others = {} }
  local env = setmetatable({}, {})
  local globals = setmetatable({}, { __index = function(_, name)
    local value = _G[name] or assert(timeline.world.cpu.node).env[name]
    if value == nil then
      names.refuse(name)
    end
    return value
  end })
  local holds = condition and assert(load("return " .. condition, "=condition", "t", env))
  function self.on_line(file, line, thread)
    local lines = thread and lines_of(self, file)
    if not lines then
      return false
    end
    local name = assert(timeline.world.cpu.node).name
    lines[line] = true
    if line ~= place.line then
      return false
    elseif (entered or name) ~= name then
      self.others[name] = true
      return
    end
    if holds then
      getmetatable(env).__index = source_lines.variables(thread, 0, globals)
      timeline.world:set_observed(true)
      local ok, value = pcall(holds)
      timeline.world:set_observed(false)
      if not (ok and value) then
        self.was_false, self.err = true, not ok and value or self.err
        return
      end
    end
    local is_repeated = self.hit and self.hit.at == timeline.at + 1
    if keeps_last or not self.hit then
      self.hit = position_of(timeline, file, line, thread)
    end
    self.hit.is_repeated = is_repeated
  end
  return self
end

local function nearest_line(self)
  local nearest
  for _, file in ipairs(sorted.keys(self.files)) do
    for _, line in ipairs(sorted.keys(self.files[file] or {})) do
      if not nearest or math.abs(line - self.place.line) <= math.abs(nearest - self.place.line) then
        nearest = line
      end
    end
  end
  return nearest
end

---Says what was seen in place of a hit.
---@param self lunode.repl.breakpoint
---@param when string  such as "before this event"
---@return string
function M.explain_miss(self, when)
  local text, nearest = self.place.text, nearest_line(self)
  if self.was_false then
    local err = self.err and "; it raises: " .. tostring(self.err) or ""
    return ("the condition is false at every pass of %s %s%s"):format(text, when, err)
  elseif next(self.others) then
    return ("%s does not run %s %s; it runs on %s, which enter() includes"):format(self.entered, text, when,
      table.concat(sorted.keys(self.others), ", "))
  elseif nearest then
    return ("no node runs %s %s; the nearest line that runs is %d"):format(text, when, nearest)
  end
  local files = sorted.keys(self.files)
  return ("the prompt sees no line of %s %s. It sees only what nodes run, outside lunode's own modules: %s"):format(
    text:match "^(.*):", when, files[1] and table.concat(files, ", ", 1, math.min(#files, MAX_FILES)) or "nothing")
end

return M
