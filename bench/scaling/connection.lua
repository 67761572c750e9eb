-- Sends pipelines, and decodes their replies once all have arrived, so that the client does little while a server
-- is measured.
local resp = require "lunode.resp"
local task = require "lunode.task"
local tcp_client = require "lunode.tcp_client"

local M = {}

local MARKER = "end of the pipeline"
local LAST_COMMAND, LAST_REPLY = resp.command("ECHO", MARKER), resp.encode(MARKER)
local MAX_QUEUED = 1 << 30 -- bytes

---@class bench.scaling.connection
---@field conn lunode.conn
---@field chunks string[]  of the replies so far
---@field tail string      their last bytes
---@field done any         an event
local methods = {}
local metatable = { __index = methods, __name = "bench.scaling.connection" }

---@param port integer  on 127.0.0.1
---@return bench.scaling.connection
function M.open(port)
  local self = setmetatable({ chunks = {}, tail = "", done = task.event() }, metatable)
  self.conn = assert(tcp_client.connect("127.0.0.1", port, {
    cap = MAX_QUEUED,
    on_connect = function(_, err)
      self.done:resolve(not err, err)
    end,
    on_read = function(_, data)
      self.chunks[#self.chunks + 1], self.tail = data, (self.tail .. data:sub(-#LAST_REPLY)):sub(-#LAST_REPLY)
      if self.tail == LAST_REPLY then
        self.done:resolve(true)
      end
    end,
    on_close = function(_, err)
      self.done:resolve(false, err or "the server closed the connection")
    end,
  }))
  assert(self.done:wait())
  return self
end

---@param commands string[][]
---@return any[] replies  as resp.decode returns them
function methods:pipeline(commands)
  local parts, replies, position = {}, {}, 1
  for i, words in ipairs(commands) do
    parts[i] = resp.command(table.unpack(words))
  end
  self.chunks, self.tail, self.done = {}, "", task.event()
  assert(select(2, self.conn:write(table.concat(parts) .. LAST_COMMAND)) == nil, "the connection is closed")
  assert(self.done:wait())
  local bytes = table.concat(self.chunks)
  for i = 1, #commands do
    local reply, after = resp.decode(bytes, position)
    replies[i], position = assert(reply, after), after --[[@as integer]]
  end
  return replies
end

function methods:close()
  self.conn:close()
end

return M
