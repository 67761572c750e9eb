-- Turns lunode's envelopes and log entries back into the calls that clients have made, for `trace`. The formats are
-- those of service/path/forwarding.lua, service/protocols/rpc_methods.lua, kv/cluster/proposals.lua and
-- raft/driver/forwarding.lua.

local batch = require "lunode.batch"
local msgpack = require "lunode.msgpack"

local M = {}

local KV_TAG_BYTES = 24
local MAX_WORDS = 64

-- The internal kv commands that contain a client's command, and its position among their words.
local KV_ENVELOPES = { recorded = 4, as = 3 }
-- Those that are a client's command in another encoding. All others are lunode's own.
local KV_OPERATIONS = { acl = true, exec = true, once = true, publish = true, spublish = true, watch = true }
local OWN_METHODS = {
  ["service.hello"] = true, ["service.link"] = true, ["service.copy"] = true, ["service.groups"] = true,
  ["service.lease"] = true,
}

local function from(list, first)
  return table.move(list, first, math.min(#list, first + MAX_WORDS), 1, {})
end

---A command of the Redis protocol, or of kv's log.
---@param words any[]
---@return lunode.repl.message
function M.command(words)
  local name = words[1]:gsub("^%z%d+ ", "") -- the database
  local internal = name:match "^%z(.*)"
  local inner = KV_ENVELOPES[internal]
  if inner and type(words[inner]) == "string" then
    return M.command(from(words, inner))
  elseif internal == "watched_exec" then
    return { name = "EXEC", values = from(words, 3) }
  end
  local is_own = name == "CLUSTER" and words[2] == "LINK"
  if internal then
    is_own = not KV_OPERATIONS[internal]
  end
  local first = internal == "watch" and 3 or 2
  return {
    name = (internal or name):upper(), values = from(words, first), is_own = is_own,
    is_hidden = is_own or internal == "acl", -- the encoded forms lack the keywords that mark a secret
  }
end

---An RPC call.
---@param name string
---@param args any[]
---@return lunode.repl.message
function M.call(name, args)
  local is_envelope = (name == "service.call" or name == "service.pass") and type(args[2]) == "table"
  if is_envelope and type(args[1]) == "string" then
    name, args = args[1], args[2]
  elseif name == "service.once" and type(args[2]) == "string" then
    name, args = args[2], from(args, 3)
  end
  return { name = name, values = args, is_envelope = is_envelope, is_own = OWN_METHODS[name],
    is_hidden = OWN_METHODS[name] or name == "service.acl" }
end

---Replaces the reply to an envelope, {index, value, error, redirection}, by the operation's result.
---@param reply lunode.repl.message
function M.open_reply(reply)
  local fields = reply.values[1]
  if type(fields) == "table" and not reply.is_error and not fields[4] then
    local err = type(fields[3]) == "table" and fields[3]
    reply.is_error, reply.values = err and true, { err or fields[2] }
  end
end

-- The value, if the bytes are exactly one in MessagePack.
local function decoded(bytes)
  local value, after = msgpack.decode_own(bytes)
  if value ~= nil and after > #bytes then
    return value
  end
  return bytes
end

local function failure(id, code, message)
  return { id = id, is_error = true, values = { { code = code, message = message } }, bytes = code .. message }
end

local function service_calls(what, is_request)
  local list = {}
  for i = 3, #what do
    local item, id = what[i], "call " .. what[i][1]
    local message
    if is_request then
      message = M.call(item[2], decoded(item[3]))
    elseif item[4] then
      message = failure(id, item[4], item[5])
    else
      message = { values = { decoded(item[3]) }, bytes = item[3] }
    end
    list[i - 2], message.id, message.bytes = message, id, message.bytes or item[2] .. item[3]
  end
  return list
end

-- They have no replies, because each member computes its own from the log.
local function kv_commands(payload)
  local list, words = {}, { batch.next(payload, KV_TAG_BYTES + 1) } ---@type table[], any[]
  local position = KV_TAG_BYTES + 1
  while words[1] do
    local message = M.command(from(words, 2))
    list[#list + 1], message.bytes = message, payload:sub(position, words[1] - 1)
    position, words = words[1], { batch.next(payload, words[1]) }
  end
  return list
end

-- An answer does not say which question it belongs to, so it is hidden unless it is paired with a proposal.
local function proposal(what, is_request)
  local id, answer = "admin " .. what[2], what[3]
  if is_request then
    return answer == "propose" and { { name = "propose", values = { decoded(what[4]) }, id = id, bytes = what[4] } }
  end
  local message
  if answer == false and type(what[4]) == "table" then
    message = failure(id, what[4][1], what[4][2])
  else
    message = { values = { decoded(answer[2]) }, id = id, bytes = answer[2] }
  end
  message.is_own = true
  return { message }
end

local function unpack_mail(what, is_request)
  if what[1] == "calls" then
    return service_calls(what, is_request)
  elseif what[1] == "forward" then
    return kv_commands(what[4])
  elseif what[1] == "admin" then
    return proposal(what, is_request)
  end
end

---@param frame any[]  from one member to another
---@param is_request boolean  it comes from the member that has connected
---@return lunode.repl.message[]?  nil for any other frame
function M.read(frame, is_request)
  if frame[1] == "told" or frame[1] == "answer" or frame[1] == "admin" then
    local ok, list = pcall(unpack_mail, frame[2], is_request) -- other messages begin with the same words
    if ok and list and list[1] then
      return list
    end
  end
end

return M
