-- What a node prints: print, io.write, io.stdout and io.stderr, line by line into the trace. Nothing reaches the
-- terminal.

local errors = require "lunode.sim.lua.errors"

local M = {}

local KEPT = 10000 -- lines of each kind that a node keeps
local MAX_WORDS = 8192 -- bytes
local AFTER_ERROR = 1 -- virtual seconds for which an exit is blamed on an error, whatever the node prints meanwhile

---Keeps a message, with all of its lines, as the possible reason for an exit.
---@param node lunode.sim.node
---@param text string
---@param is_error boolean
function M.remember(node, text, is_error)
  local last, now = node.last_words, node.world.now
  local is_current = last and last.boot == node.boot
  if is_current and last.at == now and (text:find "^%s" or text:find "^stack traceback:") then
    last.text = #last.text < MAX_WORDS and last.text .. "\n" .. text or last.text
  elseif is_error or not (is_current and last.is_error and now < last.at + AFTER_ERROR) then
    node.last_words = { text = text, at = now, boot = node.boot, is_error = is_error }
  end
end

local function take_line(node, kind, line)
  node.world:record { t = node.loop:time(), node = node.name, kind = kind, text = line }
  if node.world.plans.activity then
    node.world.plans.activity(node, "log", node.loop:time(), line)
  end
  local lines = node.lines[kind]
  lines[#lines + 1], node.last_output = line, line
  if #lines > KEPT then
    table.move(lines, KEPT // 2, #lines + KEPT // 2, 1)
  end
end

local function take(node, kind, text)
  local partial = node.partial[kind] .. text
  local start = 1
  while true do
    local stop = partial:find("\n", start, true)
    if not stop then
      break
    end
    take_line(node, kind, partial:sub(start, stop - 1))
    start = stop + 1
  end
  if start > 1 then
    M.remember(node, partial:sub(1, start - 2), kind == "stderr" or partial:find "^error" ~= nil)
  end
  node.partial[kind] = partial:sub(start)
end

---Takes what was written without an end of line as a line, too.
---@param node lunode.sim.node
function M.finish(node)
  for _, kind in ipairs { "print", "stderr" } do
    if node.partial[kind] ~= "" then
      take(node, kind, "\n")
    end
  end
end

---@param node lunode.sim.node
---@param level string
---@param text string  a message of its lunode.logger. It is kept apart, because specs compare the other output
function M.log(node, level, text)
  take(node, "log", ("%s: %s\n"):format(level, text))
end

local function write(node, kind, first, ...)
  for i = 1, select("#", ...) do
    local value = select(i, ...)
    value = math.type(value) == "float" and ("%.14g"):format(value) or value
    take(node, kind, errors.check_string(value, first + i - 1, "write"))
  end
end

local function new_file(node, kind, forbid)
  local file = {}
  local methods = {
    write = function(self, ...)
      if self ~= file then
        error(("bad argument #1 to 'write' (FILE* expected, got %s)"):format(type(self)), 2)
      end
      write(node, kind, 2, ...)
      return self
    end,
    flush = function()
      return true
    end,
    setvbuf = function(_, mode)
      if errors.check_string(mode, 2, "setvbuf") ~= "no" and mode ~= "line" and mode ~= "full" then
        error(("bad argument #1 to 'setvbuf' (invalid option '%s')"):format(mode), 2)
      end
      return true
    end,
    close = function()
      return nil, "cannot close standard file"
    end,
    seek = function(_, whence)
      if whence ~= nil and whence ~= "set" and whence ~= "cur" and whence ~= "end" then
        error(("bad argument #1 to 'seek' (invalid option '%s')"):format(errors.check_string(whence, 2, "seek")), 2)
      end
      return nil, "Illegal seek", 29
    end,
  }
  return setmetatable(file, {
    __name = "FILE*",
    __tostring = function()
      return kind == "print" and "file (stdout)" or "file (stderr)"
    end,
    __index = function(_, name)
      return methods[name] or (name == "read" or name == "lines") and forbid("stdout:" .. name) or nil
    end,
  })
end

---Adds print, warn and io to a node's globals.
---@param node lunode.sim.node
---@param environment table
---@param orders table  of lunode.sim.order
---@param forbid fun(name: string): function
function M.add(node, environment, orders, forbid)
  local stdout, stderr = new_file(node, "print", forbid), new_file(node, "stderr", forbid)

  function environment.print(...)
    local words = table.pack(...)
    for i = 1, words.n do
      words[i] = orders.tostring(words[i])
    end
    take(node, "print", table.concat(words, "\t") .. "\n")
  end

  local warnings = true
  function environment.warn(...)
    local text = ""
    for i = 1, math.max(1, select("#", ...)) do
      text = text .. errors.check_string(select(i, ...), i, "warn")
    end
    if text == "@on" or text == "@off" then
      warnings = text == "@on"
    elseif warnings then
      take(node, "stderr", "Lua warning: " .. text .. "\n")
    end
  end

  environment.io = setmetatable({
    stdout = stdout,
    stderr = stderr,
    write = function(...)
      write(node, "print", 1, ...)
      return stdout
    end,
    type = function(...)
      return (... == stdout or ... == stderr) and "file" or io.type(...)
    end,
  }, {
    __index = function(_, name)
      return io[name] ~= nil and forbid(name) or nil
    end,
  })
end

return M
