-- Leveled logging for scripts. Messages go to `sink`, which the `lunode` command sets.
--
--   local logger = require "lunode.logger"
--   logger.info("%s:%d listens", host, port)     -- formatted only when there are arguments
--
-- A message is one line, whatever a peer has put into it: control characters are escaped, so nobody can forge a
-- line of the log or reprogram the terminal that shows it.

local escapes = require "lunode.util.escapes"
local loop = require "lunode.loop"
local secrets = require "lunode.util.secrets"

local M = {}

local MOST_RECENT = 100 -- messages that are kept
local MOST_BYTES = 1000 -- of each
local RANK = { debug = 1, info = 2, warn = 3, error = 4 }

---The minimum level that is logged: "debug", "info", "warn" or "error".
M.level = "info"

---Receives each logged message. Outside the `lunode` command, the default discards them.
---@type fun(level: string, text: string)
M.sink = function() end

---Escapes control characters as in Lua strings. UTF-8 is unchanged.
---@param text string
---@return string
function M.escape(text)
  if text:find "^[ -~]*$" then -- nearly every message is printable ASCII
    return text
  end
  text = text:gsub("[%z\1-\31\127]", escapes.lua)
  if not utf8.len(text) then
    return (text:gsub("[\128-\255]", escapes.hex))
  end
  -- The control characters U+0080 … U+009F.
  return (text:gsub("\xc2[\x80-\x9f]", escapes.hex))
end

local function is_told(level)
  return RANK[level] >= (RANK[M.level] or RANK.info)
end

-- A ring of what was told last.
local recent, next_place = {}, 1

local function tell(level, text)
  local kept = #text > MOST_BYTES and text:sub(1, MOST_BYTES):gsub("[\xc0-\xff][\x80-\xbf]*$", "") .. "…" or text
  recent[next_place] = { time = loop.time(), level = level, text = kept }
  next_place = next_place % MOST_RECENT + 1
  M.sink(level, text)
end

---Returns the most recent messages, newest first.
---@return { time: number, level: string, text: string }[]
function M.recent()
  local list = {}
  for i = 1, #recent do
    list[i] = recent[(next_place - i - 1) % #recent + 1]
  end
  return list
end

local function log(level, format, ...)
  if is_told(level) then
    local text = tostring(format)
    if select("#", ...) > 0 and text:find("%", 1, true) then
      text = text:format(...)
    else -- as with `print`
      for i = 1, select("#", ...) do
        text = text .. " " .. tostring((select(i, ...)))
      end
    end
    tell(level, M.escape(secrets.redact(text)))
  end
end

---Logs a message for debugging.
---@param format string  a format for string.format
---@param ... any
function M.debug(format, ...)
  log("debug", format, ...)
end

---Logs a message about normal operation.
---@param format string  a format for string.format
---@param ... any
function M.info(format, ...)
  log("info", format, ...)
end

---Logs a condition that needs attention.
---@param format string  a format for string.format
---@param ... any
function M.warn(format, ...)
  log("warn", format, ...)
end

---Logs a failure.
---@param format string  a format for string.format
---@param ... any
function M.error(format, ...)
  log("error", format, ...)
end

---Logs a traceback as an error. It is the only multi-line message; lines after the first are indented, so that they
---cannot be mistaken for separate messages.
---@param text string
function M.traceback(text)
  local lines = {}
  for line in (secrets.redact(tostring(text)) .. "\n"):gmatch("(.-)\n") do
    lines[#lines + 1] = M.escape((line:gsub("\t", "  ")))
  end
  if is_told("error") then
    tell("error", table.concat(lines, "\n    "))
  end
end

return M
