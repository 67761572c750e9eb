-- Finds what a spec left active in the loop: timers, connections, servers, hooks, signals. Closes what it finds.
--
-- Each is reported with the user's line that created it, or else, like an accepted connection, with its callback.

local collections = require "lunode.util.collections"
local loop = require "lunode.loop"
local own_files = require "lunode.util.own_files"
local patience = require "lunode.test.patience"
local probe = require "lunode.probe"

local M = {}

-- What was closed needs some turns to go, and a connection waits for its peer.
local SECONDS = 0.1
local CONNECTION_SECONDS = 2
local QUIET_TURNS = 5

local expected = setmetatable({}, { __mode = "k" })

---Call it before the specs run.
function M.record_origins()
  probe.set_library(own_files.PREFIX)
  probe.record_origins()
end

---Nothing may stay but these.
---@param handles userdata[]
function M.forget_all_but(handles)
  expected = setmetatable(collections.set_of(handles), { __mode = "k" })
end

-- A library cannot close the idle connections of OpenResty's pools.
local function is_pooled(handle)
  local link = getmetatable(handle).__name == "lunode.conn" and handle.data
  return type(link) == "table" and rawget(link, "on_idle_input") ~= nil
end

-- Returns what should not be there, and how long it may take to go.
local function unexpected()
  local found, seconds = {}, SECONDS
  for _, handle in ipairs(loop.handles()) do
    if not (expected[handle] or is_pooled(handle)) then
      found[#found + 1] = handle
      if getmetatable(handle).__name == "lunode.conn" then
        seconds = CONNECTION_SECONDS
      end
    end
  end
  return found, seconds
end

-- The callback, or the first of the list of callbacks, that the box of a handle keeps as its first user value.
local function callback_of(handle)
  local value = debug.getuservalue(handle, 1)
  if type(value) == "function" then
    return value
  elseif type(value) == "table" then
    for i = 1, rawlen(value) do
      if type(value[i]) == "function" then
        return value[i]
      end
    end
  end
end

local function describe(handle, origin)
  local kind = getmetatable(handle).__name:gsub("^lunode%.", ""):gsub("^conn$", "connection")
  if origin and not origin:find "/busted/" then -- a tail call leaves only busted on the stack
    return ("%s, created at %s"):format(kind, origin)
  end
  local fn = callback_of(handle)
  local info = fn and debug.getinfo(fn, "S")
  if info and info.what ~= "C" then
    return ("%s, callback at %s:%d"):format(kind, info.short_src, info.linedefined)
  end
  return kind
end

local function close(handle)
  if getmetatable(handle).__name == "lunode.program" then
    handle:kill "KILL"
  end
  local method = handle.abort or handle.close or handle.close_pipes
  pcall(method, handle)
end

-- Alike ones as one line with their number, sorted.
local function list(handles)
  local counts, lines = {}, {}
  local origins = probe.origins()
  for _, handle in ipairs(handles) do
    local text = describe(handle, origins[handle])
    if not counts[text] then
      lines[#lines + 1] = text
    end
    counts[text] = (counts[text] or 0) + 1
  end
  table.sort(lines)
  for i, text in ipairs(lines) do
    lines[i] = ("  %d × %s"):format(counts[text], text)
  end
  return table.concat(lines, "\n")
end

-- What is closed may make others in its turn, as a peer does that connects again: until nothing comes any more.
local function close_all(found)
  local deadline, quiet = patience.now() + CONNECTION_SECONDS, 0
  while quiet < QUIET_TURNS and patience.now() < deadline do
    for _, handle in ipairs(found) do
      close(handle)
    end
    loop.step(0)
    found = unexpected()
    quiet = #found == 0 and quiet + 1 or 0
  end
end

---Returns a function that closes whatever has been started since this call.
---@return fun()
function M.scope()
  local before = collections.set_of(loop.handles())
  return function()
    loop.step(0) -- queued output leaves first
    local outer = expected
    expected = before
    close_all((unexpected()))
    expected = outer
  end
end

---Waits a little for the end of what is being closed.
---@return string? left  what is still active, a line a kind; it is closed then
function M.left()
  loop.step(0)
  local begun = patience.now()
  local found, seconds = unexpected()
  while #found > 0 and patience.now() < begun + seconds do
    loop.step(0.01)
    found, seconds = unexpected()
  end
  if #found == 0 then
    return nil
  end
  local text = list(found)
  close_all(found)
  return text
end

---Closes what the test has made and is still active.
function M.close_left()
  close_all((unexpected()))
end

return M
