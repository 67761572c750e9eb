-- `lunode test --node DIR`: runs a node's script as `lunode run` does, and reports to the test through a channel:
--
--   { kind = "turn" }             the loop has begun to run
--   { kind = "ready" }            a custom node or a service has started
--   { kind = "error", text }      an error that no handler of the script's has taken
--   { kind = "failed" }           the script or the node could not start, and the process is about to exit
--   { kind = "refused" }          the script has done something that needs the simulator
--   { kind = "raft", term, leads }  its Raft driver has changed its state; no term if it has none any more
--   { kind = "asserted" }         a function of the spec has made its first assertion
--   { kind = "waiting", is_true } whether a task is waiting in that function
--
-- lunode.test.real.program is the other side.

local channel = require "lunode.test.channel"
local fs = require "lunode.util.fs"
local leader = require "lunode.sim.leader"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local patches = require "lunode.sim.patches"
local supervisor = require "lunode.supervisor"

local M = {}

local write_event ---@type fun(event: table)

---@param event table
function M.emit(event)
  write_event(event)
end

local function report(text)
  M.emit { kind = "error", text = tostring(text) }
  logger.traceback(text)
end

-- A member's process only logs errors, which does not count as handling them. No handler takes a spec's assertion.
local function watch_errors()
  local on_error, handler = loop.on_error, nil
  local function dispatch(text)
    local process = package.loaded["lunode.runtime.process"]
    local only_logs = process and handler == process.log_unhandled
    if handler == nil or only_logs or tostring(text):find "/luassert/assert%.lua:" then
      return report(text)
    end
    return handler(text)
  end
  on_error(dispatch)
  rawset(loop, "on_error", function(new)
    on_error(new) -- checks the argument
    on_error(dispatch)
    local previous = handler
    handler = new
    return previous
  end)
end

local function watch_start()
  local notify = supervisor.notify
  rawset(supervisor, "notify", function(text)
    if text == "READY=1" or text:find "^STATUS=" then -- as in the simulator, a test does not wait for `serve`
      M.emit { kind = "ready" }
    end
    return notify(text)
  end)
  loop.timer(0, function() M.emit { kind = "turn" } end)
end

local function watch_raft()
  local last, driver = {}, nil
  patches.watch_own_drivers(function(opened) driver = opened end)
  loop.before_sleep(function()
    local state = leader.state_of(driver) or {}
    if state.term ~= last.term or state.leads ~= last.leads then
      last = state
      M.emit { kind = "raft", term = state.term, leads = state.leads }
    end
  end)
end

-- Without a buffer, Lua's `print` writes each value and the newline separately. A test could then see half a line, or
-- kill the node in the middle of one, which cannot happen in the simulator.
local function print_whole_lines()
  local stdout, to_text, pack, concat = io.stdout, tostring, table.pack, table.concat -- a script may replace these
  stdout:setvbuf "no"
  rawset(_G, "print", function(...)
    local words = pack(...)
    for i = 1, words.n do
      words[i] = to_text(words[i])
    end
    stdout:write(concat(words, "\t") .. "\n")
    stdout:flush() -- a script may have asked for a buffer
  end)
end

-- As in the simulator, a relative path of code that is not in the node's directory starts at the project's.
local function load_from(project)
  for _, name in ipairs { "loadfile", "dofile" } do
    local load_file = _G[name]
    rawset(_G, name, function(path, ...)
      local is_of_project = type(path) == "string" and not fs.kind(path) and fs.kind(project .. path)
      return load_file(is_of_project and project .. path or path, ...)
    end)
  end
  local searchpath = package.searchpath -- not a searcher, because a member's script has its own searchers
  rawset(package, "searchpath", function(name, templates, ...)
    if type(templates) == "string" then
      templates = templates:gsub("%f[^;\0][^/;][^;]*", function(relative)
        return relative .. ";" .. project .. relative
      end)
    end
    return searchpath(name, templates, ...)
  end)
end

---@param dir string  has the file `options`, and gets the file `events`
---@param run fun(words: string[]): integer  `lunode run`
---@return integer code
function M.main(dir, run)
  local file <close> = assert(io.open(dir .. "/options", "rb"))
  local options = assert(msgpack.decode(file:read "a"))
  write_event = channel.writer(dir .. "/events")
  print_whole_lines()
  watch_errors()
  load_from(options.project)
  if options.has_world then -- describe_both leaves a script the search paths of `lunode run`, and waits for no node
    package.path, package.cpath = options.path, options.cpath
    watch_start()
    watch_raft()
    rawset(require "lunode.code.resources", "log_failure", report) -- errors of a script's `stop`
    rawset(require "lunode.node.halt", "log_failure", report) -- a release's `apply` does not end its process
  end
  options.words[0] = options.executable
  local code = run(options.words)
  if code ~= 0 then
    M.emit { kind = "failed" }
  end
  return code
end

return M
