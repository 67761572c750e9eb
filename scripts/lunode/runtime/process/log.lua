-- Where the log goes under the command line: to the standard error, a line a message, as text or as JSON. Where that is
-- systemd's journal, each line begins with its level as the journal reads it.

local failures = require "lunode.errors.failures"
local json = require "lunode.json"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local secrets = require "lunode.util.secrets"
local supervisor = require "lunode.supervisor"

local M = {}

M.FORMATS = { "text", "json" }

local PRIORITIES = { debug = 7, info = 6, warn = 4, error = 3 } -- syslog's

-- JOURNAL_STREAM names the journal's end of the line, and is passed on to programs that write elsewhere.
local function is_journal()
  local inode = (os.getenv "JOURNAL_STREAM" or ""):match ":(%d+)$"
  local file = inode and io.open("/proc/self/fdinfo/2", "r")
  if not file then
    return inode ~= nil
  end
  local own = file:read("a"):match "ino:%s*(%d+)"
  file:close()
  return own == nil or own == inode
end

local stamped_at, last_stamp -- the millisecond of the last message, and its text

local function stamp()
  local now = math.floor(loop.time() * 1000)
  if now ~= stamped_at then
    stamped_at = now
    last_stamp = ("%s.%03dZ"):format(os.date("!%Y-%m-%dT%H:%M:%S", now // 1000), now % 1000)
  end
  return last_stamp
end

local FORMS = {
  text = function(level, text, is_for_journal)
    return is_for_journal and text or stamp() .. " " .. level .. " " .. text -- the journal has the time itself
  end,
  json = function(level, text)
    return json.encode { time = stamp(), level = level, message = text }
  end,
}

local format, in_journal = "text", false

local function write(level, text)
  text = FORMS[format](level, text, in_journal)
  if in_journal then
    local priority = ("<%d>"):format(PRIORITIES[level])
    text = priority .. text:gsub("\n", "\n" .. priority)
  end
  supervisor.log(text .. "\n")
end

-- An error may quote a client. So control characters are escaped, and further lines cannot pass for log messages.
local function as_text(traceback)
  local text = secrets.redact(traceback):gsub("[^\t\n]+", logger.escape):gsub("\n([^\t\n])", "\n    %1")
  return (text:gsub("\n    stack traceback:", "\nstack traceback:"))
end

---Writes an error that the script has not handled, whatever the script has done to lunode.logger. Where a program
---reads the log, bare text would be no JSON and have no level.
---@param traceback string
function M.write_error(traceback)
  if format == "json" or in_journal then
    local sink = logger.sink
    logger.sink = write
    logger.traceback(traceback)
    logger.sink = sink
  else
    supervisor.log(("lunode: %s\n"):format(as_text(traceback)))
  end
end

local function on_unhandled(traceback, is_request)
  if not (is_request or failures.is_next_excused) then
    failures.count = failures.count + 1
  end
  failures.is_next_excused = false
  M.write_error(traceback)
end

---Sends the messages of lunode.logger, and the errors that no loop.on_error handles, to the standard error.
---@param wanted? string  one of FORMATS (default the one that it has, text at first)
function M.open(wanted)
  format = wanted or format
  in_journal = is_journal()
  supervisor.use_json(format == "json")
  supervisor.log_errors_with(on_unhandled)
  logger.sink = write
end

return M
