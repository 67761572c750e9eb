-- The decoder of a raw client at the prompt. Unlike lunode.decoder, it can give back the input that no message has
-- used, so that reads of messages, lines and bytes can alternate. A client's "resp" decodes replies, not commands.

local buffers = require "lunode.task.buffer"
local collections = require "lunode.util.collections"
local decoders = require "lunode.decoder"

local M = {}

---@class lunode.repl.decoder
---@field private options table  for the input
---@field private input lunode.decoder_object
---@field private output lunode.decoder_object
---@field private fed lunode.task.buffer  ends with the bytes that `input` has kept
---@field private reads_replies boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.decoder" }

---@param bytes string
function methods:feed(bytes)
  self.fed:take(self.fed.size - self.input:kept())
  self.fed:append(bytes)
  self.input:feed(bytes)
end

---@return string? kind, any ...
function methods:next()
  if not self.reads_replies then
    return self.input:next()
  end
  local kind, reply = self.input:next()
  if not kind then
    return nil, reply
  end
  local value = require("lunode.redis.link").to_lua(reply[1])
  if type(value) == "table" and value[1] ~= nil and reply[1].kind ~= "map" then
    return kind, table.unpack(value) -- as the words of a command are
  end
  return kind, value
end

---@return integer
function methods:kept()
  return self.input:kept()
end

---@param value any
---@return string?
function methods:encode(value)
  return self.output:encode(value)
end

---Removes and returns the input that no message has used.
---@return string
function methods:take_rest()
  local kept = self.input:kept()
  if kept == 0 then
    return ""
  end
  self.input:close()
  self.input = decoders.new(self.options)
  self.fed:take(self.fed.size - kept)
  return self.fed:take(kept)
end

-- A status, an error or an integer is its line, with the first byte that tells them apart.
local function take_reply(bytes, position)
  local line, next_position = bytes:match("^([-+:][^\r\n]*)\r?\n()", position)
  if line then
    return { line }, next_position
  end
  return require("lunode.redis.link").take_reply(bytes, position)
end

---@param given table  a client's options; those of its decoder are used
---@param is_server? boolean
---@return lunode.repl.decoder
function M.new(given, is_server)
  local options = { is_client = not is_server, state = {} } -- a protocol's input and output share their state
  for key, value in pairs(given) do -- into another table: the order does not show
    if decoders.check(key, value) ~= false then
      options[key] = value
    end
  end
  local output, reads_replies = decoders.new(options), options.decoder == "resp" and not is_server
  if reads_replies then
    options = collections.merge({ max_message = require("lunode.redis.link").MAX_REPLY }, options)
    options.decoder = take_reply
  end
  return setmetatable({
    options = options, input = decoders.new(options), output = output, fed = buffers.new(),
    reads_replies = reads_replies,
  }, metatable)
end

return M
