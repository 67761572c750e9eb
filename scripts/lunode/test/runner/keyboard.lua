-- Lets the process of a spec file read lines from the terminal, for a debugger. No deadline passes while it waits for a
-- person. Its standard input stays empty, for code that reads all of it and for the programs that it starts.
-- luacheck: globals io.read debug.debug

local body = require "lunode.test.body"
local channel = require "lunode.test.channel"
local posix = require "lunode.posix"

local M = {}

---A pipe does not count, because its bytes may be for the shell.
---@return string? path  of the terminal that is the standard input
function M.find()
  local found, term = pcall(require, "term")
  local is_terminal = found and term.isatty(io.stdin)
  return is_terminal and posix.realpath "/proc/self/fd/0" or nil
end

local RESUME = setmetatable({}, { __close = function()
  body.extend()
  channel.emit { kind = "input", is_waiting = false }
end })

-- As Lua's own, which reads the standard input in C.
local function debug_prompt()
  while true do
    io.stderr:write "lua_debug> "
    local line = io.stdin:read()
    if not line or line == "cont" then
      return
    end
    local chunk, err = load(line, "=(debug command)")
    local ok = false
    if chunk then
      ok, err = pcall(chunk)
    end
    if not ok then
      io.stderr:write(tostring(err), "\n")
    end
  end
end

---Replaces the functions with which debuggers read their commands.
---@param path string  from `find`
function M.install(path)
  local terminal, methods = io.open(path), getmetatable(io.stdin).__index
  if not terminal then -- it may belong to another user
    return
  end
  local read_default, read, stdin = io.read, methods.read, io.stdin -- a spec may replace io.stdin

  function methods.read(file, ...)
    if file ~= stdin or not tostring(... or "l"):find "^%*?[lL]" then
      return read(file, ...)
    end
    io.stdout:flush()
    channel.emit { kind = "input", is_waiting = true }
    local _ <close> = RESUME
    return read(terminal, ...)
  end

  io.read = function(...) ---@diagnostic disable-line: duplicate-set-field
    if io.input() == stdin then
      return stdin:read(...)
    end
    return read_default(...)
  end
  debug.debug = debug_prompt
end

return M
