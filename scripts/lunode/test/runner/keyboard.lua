-- Lets the process of a spec file read the terminal, for a debugger. No deadline passes while it waits for a person.
-- luacheck: globals io.read debug.debug

local body = require "lunode.test.body"
local channel = require "lunode.test.channel"

local M = {}

M.PATH = "/proc/self/fd/0"

---Whether the standard input is a terminal that a child can be given. A pipe is not: its bytes may be for the shell.
---@return boolean
function M.is_available()
  local found, term = pcall(require, "term")
  local file <close> = found and term.isatty(io.stdin) and io.open(M.PATH) or nil
  return file ~= nil
end

local RESUME = setmetatable({}, { __close = function()
  body.extend()
  channel.emit { kind = "input", is_waiting = false }
end })

---@param read function
local function await(read, ...)
  io.stdout:flush()
  channel.emit { kind = "input", is_waiting = true }
  local _ <close> = RESUME
  return read(...)
end

---Replaces the functions with which debuggers read their commands.
function M.install()
  local methods = getmetatable(io.stdin).__index
  local read_default, read, prompt = io.read, methods.read, debug.debug
  io.read = function(...) ---@diagnostic disable-line: duplicate-set-field
    if io.input() == io.stdin then
      return await(read_default, ...)
    end
    return read_default(...)
  end
  function methods.read(file, ...)
    if file == io.stdin then
      return await(read, file, ...)
    end
    return read(file, ...)
  end
  debug.debug = function() ---@diagnostic disable-line: duplicate-set-field
    return await(prompt)
  end
end

return M
