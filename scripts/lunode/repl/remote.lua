-- The other end of a console: evaluates in the process whose socket it is given. What it is told is not trusted to be
-- fit for a terminal.

local collections = require "lunode.util.collections"
local console = require "lunode.repl.console"
local inspect = require "lunode.repl.inspect"
local rpc = require "lunode.rpc"

local M = {}

local HELLO_SECONDS = 5
local STATUS = { ok = "ok", interrupted = "interrupted", timeout = "timeout" }
local FOREVER = 1e8 -- seconds: the node limits an evaluation, and heartbeats notice if the node is stuck

---@class lunode.repl.target
---@field path string  of the socket, as the user knows it
---@field forward? fun(): string?, string?  returns a local socket for one on another machine
---@field id? string
---@field is_unnamed? boolean  `id` is the word of the command line, and not from the directory of `lunode up`
---@field group? string
---@field is_stuck? boolean  it did not answer last time, so it gets less time

---@class lunode.repl.remote : lunode.repl.backend
---@field name string   the node's, for the prompt
---@field member string?
---@field gone boolean
---@field on_gone fun(why: string)?
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.remote" }

-- What `io.open` says tells files from sockets: those cannot be opened.
local function explain(target, err)
  local path = target.path
  local file = io.open(path, "rb")
  if target.forward and err.code ~= "ETIMEDOUT" then
    return ("ssh cannot open %s; check that the node is running as that user, and that sshd allows forwarding"):format(
      path)
  elseif file then
    file:close()
    return ("%s is not a console socket"):format(path)
  elseif err.code == "ENOENT" then
    return console.MISSING:format(path)
  elseif err.code == "ECONNREFUSED" then
    return ("nothing is listening at %s: the node that created the socket has exited"):format(path)
  elseif err.code == "EACCES" then
    return ("permission denied for %s: only the node's user and root can use its console"):format(path)
  elseif err.code == "ETIMEDOUT" then
    return ("no response from %s: the node is stopped or busy, or the socket is not a console; if a callback is "
      .. "stuck, the node's log names its line"):format(path)
  elseif err.code == "ENOMETHOD" or err.code == "EHANDLER" or err.code == "EPROTO" or err.code == "ECONNRESET" then
    local other_cause = path:find "^@" and ", or belongs to another user" or "" -- an abstract socket has no file mode
    return ("the socket %s is not a lunode console%s"):format(path, other_cause)
  end
  return ("cannot attach to %s: %s"):format(path, err.message)
end

---Attaches. In a task.
---@param target lunode.repl.target
---@param seconds number  that an evaluation may take
---@param on_print? fun(text: string, about: table)  (default: writes to the standard output)
---@param confirm? fun(ctx: lunode.rpc.context, scope: any): boolean  whether a replicated write may start
---@return lunode.repl.remote? remote
---@return string? err  one line
function M.open(target, seconds, on_print, confirm)
  local path = target.path ---@type string?
  if target.forward then
    local why
    path, why = target.forward()
    if not path then
      return nil, inspect.escape(tostring(why))
    end
  end
  local self = setmetatable({ name = "node", gone = false, on_gone = nil, seconds = seconds, peer = nil }, metatable)
  local attached = false
  self.peer = rpc.peer("unix:" .. path, {
    timeout = HELLO_SECONDS,
    heartbeat_timeout = 30, -- as the console's. An evaluation is limited in CPU time, which is long on a busy machine
    max_message = 32 << 20,
    handler_timeout = FOREVER,
    methods = {
      confirm = confirm,
      read_line = function()
        return self.read_line and self.read_line() or false
      end,
      print = function(_, text, about)
        text = inspect.escape_painted(tostring(text))
        if on_print then
          return on_print(text, type(about) == "table" and about or {})
        end
        io.stdout:write(text)
      end,
    },
    on_state = function(peer, state, err)
      if attached and state == "waiting" then
        self.gone = true
        peer:close()
        if self.on_gone then
          self.on_gone(err or "it was closed")
        end
      end
    end,
  })
  local hello, err = self.peer:call("console.hello", { console.HELLO },
    { timeout = target.is_stuck and 1 or HELLO_SECONDS })
  target.is_stuck = err and err.code == "ETIMEDOUT"
  local wrong = err and explain(target, err) or console.refusal(target.path, hello)
  if wrong then
    self.peer:close()
    return nil, wrong
  end
  attached = true
  self.name = type(hello.name) == "string" and inspect.escape(hello.name):sub(1, 40) or self.name
  self.member = type(hello.member) == "string" and inspect.escape(hello.member) or nil
  return self
end

---@param code string
---@param format? lunode.repl.format
---@return lunode.repl.outcome
function methods:eval(code, format)
  local wanted = collections.merge({ timeout = self.seconds }, format)
  local result, err = self.peer:call("eval", { code, wanted }, { timeout = FOREVER })
  if err then
    local text = self.gone and "lost the connection to the node; the code may or may not have been executed"
      or tostring(err)
    text = err.code == "ETIMEDOUT" and text .. "; if a callback is stuck, the node's log names its line" or text
    return { status = err.code == "ETIMEDOUT" and "timeout" or "error", text = inspect.escape(text) }
  end
  result = type(result) == "table" and result or {}
  local text, status = type(result.text) == "string" and result.text or "", STATUS[result.status] or "error"
  if math.type(result.dropped) == "integer" then
    text = ("%d bytes of output were dropped: they came faster than they were read\n%s"):format(result.dropped, text)
    text, status = text:gsub("\n$", ""), status == "ok" and "error" or status
  end
  local note = type(result.note) == "string" and inspect.escape(result.note) or nil
  return {
    status = status, text = inspect.escape_painted(text), note = note, writes = math.tointeger(result.writes),
    has_failed = result.has_failed == true or nil,
  }
end

---@param before string
---@return lunode.repl.completion
function methods:complete(before)
  local found = self.peer:call("complete", { before })
  found = type(found) == "table" and found or {}
  local names = type(found.names) == "table" and found.names or {}
  local clean = {}
  for i, name in ipairs(names) do
    clean[i] = tostring(name)
  end
  local insert = type(found.insert) == "string" and found.insert or ""
  return { insert = insert, names = clean, told = found.told == true or nil }
end

function methods:close()
  self.on_gone = nil
  self.gone = true
  self.peer:close()
end

return M
