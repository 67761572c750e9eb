-- Follows a Redis server as its replica does: first comes a dump of its keys (lunode.redis.rdb), then each command that
-- changes them. In a task. Does nothing with them itself.
local addresses = require "lunode.net.options"
local loop = require "lunode.loop"
local rdb = require "lunode.redis.rdb"
local resp = require "lunode.resp"
local task = require "lunode.task"

local M = {}

local ACKNOWLEDGE = 1 -- seconds, between two words to the server: it gives up who is silent
local PATIENCE = 60 -- seconds without any

---@class lunode.redis.source
---@field user string?
---@field password string?
---@field tls boolean|lunode.tls_options|nil

---@class lunode.redis.replica
---@field private host string
---@field private port integer
---@field private as lunode.redis.source
---@field private stream lunode.task.stream
---@field history string   the id of the server's stream of commands
---@field offset integer   bytes of it that were taken
---@field applied integer  the offset when `on_pause` last returned
---@field private is_closed boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.redis.replica" }

-- The next line that is not empty: those say only that the server lives.
local function next_line(stream)
  while true do
    local line, err = stream:read_line()
    if line ~= "" then
      return line, err
    end
  end
end

local function ask(stream, ...)
  stream:write(resp.command(...))
  local line, err = next_line(stream)
  if not line then
    return nil, err or "it has closed the connection"
  elseif line:sub(1, 1) == "-" then
    return nil, line:sub(2)
  end
  return line
end

-- Connects, and asks for the server's stream of commands from its byte `from` on, or for a dump first. Returns what it
-- answers.
local function open(self, history, from)
  local as = self.as
  local stream, line, err
  stream, err = task.connect(self.host, self.port,
    { connect_timeout = 5, read_timeout = PATIENCE, tls = as.tls or nil })
  if not stream then
    return nil, err
  end
  for _, words in ipairs {
    as.user and { "AUTH", as.user, as.password or "" } or as.password and { "AUTH", as.password } or { "PING" },
    { "REPLCONF", "capa", "psync2" },
    -- Valkey sends hash-field expiry times only to a replica of version 9. Redis does not know the option.
    { "REPLCONF", "version", "9.0.0", is_optional = true },
    { "PSYNC", history, from },
  } do
    line, err = ask(stream, table.unpack(words))
    if not line and not words.is_optional then
      stream:close()
      return nil, err
    end
  end
  self.stream = stream
  if self.is_closed then
    stream:close()
  end
  return line
end

---@param address string  "HOST:PORT"
---@param as lunode.redis.source
---@return lunode.redis.replica?
---@return string? err
function M.connect(address, as)
  local host, port = addresses.address(address, "redis.replica")
  local self = setmetatable({ host = host, port = port, as = as, is_closed = false }, metatable)
  local line, err = open(self, "?", -1)
  if not line then
    return nil, err
  end
  local history, offset = line:match "^%+FULLRESYNC (%S+) (%d+)"
  if not history then
    self:close()
    return nil, "it answers PSYNC with " .. line
  end
  self.history, self.offset = history, math.tointeger(offset)
  self.applied = self.offset
  return self
end

---Reads the dump. Arguments and results as of rdb.read.
---@param on_key function
---@param on_library function
---@param on_module? function
---@param on_strings? function
---@return boolean? ok
---@return string? err
---@return boolean? is_absent  true if the dump has not even begun
function methods:read_dump(on_key, on_library, on_module, on_strings)
  local stream = self.stream
  local line, err = next_line(stream)
  local left = math.tointeger(line and line:match "^%$(%d+)$")
  if not left then
    return nil, err or line and "it sent no dump, but " .. line or "it has failed to write a dump; see its log", true
  end
  local rest
  rest, err = rdb.read(function()
    if left == 0 then
      return nil
    end
    local bytes, why = stream:read(math.min(left, 1 << 18))
    left = left - #(bytes or "")
    return bytes, why or "the connection has closed"
  end, on_key, on_library, on_module, on_strings)
  return rest and true, err
end

-- Says from time to time how far it is.
local function acknowledge(self, stream)
  while stream:is_open() do
    stream:write(resp.command("REPLCONF", "ACK", self.applied))
    task.sleep(ACKNOWLEDGE)
  end
end

-- Gives the commands of this connection to `on_command`, until it ends. Returns why it did.
local function take(self, on_command, on_pause)
  local stream <close> = self.stream
  local _ <close> = task.spawn(acknowledge, self, stream)
  local chunks, size, wanted = {}, 0, 0
  local bytes, err = stream:read()
  while bytes do
    chunks[#chunks + 1], size = bytes, size + #bytes
    if size >= wanted then -- a large command is joined once, not for each chunk
      local text, at = table.concat(chunks), 1
      local words, next_at = resp.decode(text, at)
      while words do
        self.offset, at = self.offset + next_at - at, next_at
        on_command(words)
        words, next_at = resp.decode(text, at)
      end
      if next_at then
        error("the replication stream is malformed: " .. next_at, 0)
      end
      chunks, size, wanted = { text:sub(at) }, #text - at + 1, select(2, resp.split(text, at))
      on_pause()
      self.applied = self.offset
    end
    bytes, err = stream:read()
  end
  return err or "it has closed the connection"
end

-- Connects anew, and goes on where the last connection ended. Returns why that cannot be.
local function resume(self)
  local deadline = loop.now() + PATIENCE
  while true do
    local line, err = open(self, self.history, self.offset + 1)
    if line and line:find "^%+CONTINUE" then
      self.history = line:match "^%+CONTINUE (%S+)" or self.history
      return nil
    elseif line then
      self.stream:close()
      return "its replication backlog no longer has the missed changes; raise its repl-backlog-size, and start "
        .. "again with an empty node"
    elseif self.is_closed or loop.now() > deadline then
      return err
    end
    task.sleep(ACKNOWLEDGE)
  end
end

---Gives each command to `on_command` as it comes, until `close` is called. `on_pause` is called when there is no other
---one for now, `on_loss` when the connection is lost. It connects anew then, and misses nothing; where it cannot, it
---returns why.
---@param on_command fun(words: string[])
---@param on_pause fun()
---@param on_loss fun(err: string)
---@return string? err
function methods:follow(on_command, on_pause, on_loss)
  while true do
    local err = take(self, on_command, on_pause)
    if self.is_closed then
      return nil
    end
    on_loss(err)
    err = resume(self)
    if err then
      return not self.is_closed and err or nil
    end
  end
end

function methods:close()
  self.is_closed = true
  self.stream:close()
end

return M
