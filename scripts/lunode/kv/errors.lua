-- The error replies that several commands share, made once. A handler refuses by raising one of them (or any
-- resp.error): `error(errors.SYNTAX, 0)`. The dispatcher undoes what the command wrote and sends it.
local codes = require "lunode.errors.codes"
local dispatching = require "lunode.dispatching"
local logger = require "lunode.logger"
local resp = require "lunode.resp"
local tracebacks = require "lunode.errors.traceback"

local RAW = getmetatable(resp.OK)
local INTERNAL_ERROR = resp.error("ERR internal error; the log has its traceback")

---@class lunode.kv.errors
---@field WRONGTYPE lunode.resp.raw  the key holds another type
---@field SYNTAX lunode.resp.raw  the arguments are malformed
---@field NOT_INTEGER lunode.resp.raw  a value is not an integer, or is out of range
---@field NOT_FLOAT lunode.resp.raw  a value is not a valid float
---@field NO_SUCH_KEY lunode.resp.raw  the key does not exist
local M = {
  WRONGTYPE = resp.error("WRONGTYPE Operation against a key holding the wrong kind of value"),
  SYNTAX = resp.error("ERR syntax error"),
  NOT_INTEGER = resp.error("ERR value is not an integer or out of range"),
  DB_RANGE = resp.error("ERR DB index is out of range"),
  NOT_INT32 = resp.error("ERR value is out of range, value must between -2147483648 and 2147483647"),
  NOT_FLOAT = resp.error("ERR value is not a valid float"),
  NOT_POSITIVE = resp.error("ERR value is out of range, must be positive"),
  BAD_NUMKEYS = resp.error("ERR numkeys should be greater than 0"),
  NO_SUCH_KEY = resp.error("ERR no such key"),
  TOO_LONG = resp.error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
  NOAUTH = resp.error("NOAUTH Authentication required."),
  WRONGPASS = resp.error("WRONGPASS invalid username-password pair or user is disabled."),
}

---What a script raises that goes on in slices: see kv.path.lasting. Its command is undone, and has no reply yet.
M.LASTS = setmetatable({}, { __name = "lunode.kv.lasts" })

---Raised by a custom command whose recording is not known yet: see kv.cluster.recordings. Its unit is undone.
M.NEEDS_RECORDING = setmetatable({}, { __name = "lunode.kv.needs_recording" })

---Whether an error only interrupts a command, which will run again.
---@param err any
---@return boolean
function M.is_restart(err)
  return err == M.LASTS or err == M.NEEDS_RECORDING
end

---The Lua error of a handler that writes, although its command is not logged.
M.NEEDS_FLAG = 'a command that writes needs the flag "write"'

---The metatable of the error that a custom command raises for a fault of its handler, with a `message`. That call is
---undone and has left the node as it was, so its connection stays open.
M.CUSTOM_FAILURE = { __name = "lunode.kv.custom.failure", __tostring = function(self)
  return self.message
end }

---An error that quotes what a client sent: each argument up to its first NUL, as C prints it; no line breaks
---around the whole.
---@param format string
---@param ... string
---@return lunode.resp.raw
function M.quoting(format, ...)
  local quoted = { ... }
  for i, text in ipairs(quoted) do
    quoted[i] = text:match("^[^\0]*")
  end
  return resp.error(format:format(table.unpack(quoted)):match "[^\r\n].*[^\r\n]")
end

---What a subcommand says whose arguments cannot be.
---@param ctx lunode.kv.ctx
---@param container string
---@return lunode.resp.raw
function M.subcommand_syntax(ctx, container)
  return M.quoting("ERR unknown subcommand or wrong number of arguments for '%s'. Try %s HELP.", ctx.word:sub(1, 128),
    container)
end

---An error that guarantees that its command did not run, so that the command can be retried.
---@class lunode.kv.refusal
---@field code "MOVED"|"TRYAGAIN"|"CLUSTERDOWN"|"MISCONF"
---@field slot integer?     of MOVED
---@field address string?   of MOVED

local refusals = setmetatable({}, { __mode = "k" }) -- by error reply
local by_bytes = setmetatable({}, { __mode = "v" }) -- those replies, by their encoding

---Makes an error reply that is a refusal.
---@param code string
---@param message string
---@return lunode.resp.raw
function M.refusal(code, message)
  local reply = resp.error(code .. " " .. message)
  refusals[reply] = { code = assert(codes.of[code].is_refusal and code) }
  by_bytes[resp.encode(reply)] = reply
  return reply
end

---@param slot integer
---@param address string
---@return lunode.resp.raw
function M.moved(slot, address)
  local reply = M.refusal("MOVED", ("%d %s"):format(slot, address))
  refusals[reply].slot, refusals[reply].address = slot, address
  return reply
end

---@param reply any
---@return lunode.kv.refusal?
function M.refusal_of(reply)
  return refusals[reply]
end

---Reads a refusal that another node or the log has in encoded form.
---@param bytes string
---@return lunode.kv.refusal?
function M.decode_refusal(bytes)
  local code, slot, address = bytes:match "^%-(%u+) ?(%d*) ?([^ \r]*)"
  return codes.of[code].is_refusal
    and { code = code, slot = math.tointeger(slot), address = code == "MOVED" and address or nil } or nil
end

---Reads a refusal that a custom command has passed on. Its own errors may have the same codes, and are not retried.
---@param bytes string
---@return lunode.kv.refusal?
function M.recorded_refusal(bytes)
  local is_built_in = by_bytes[bytes] or bytes:find "^%-MOVED %d+ %S+:%d+\r" or bytes:find "^%-MISCONF "
  return is_built_in and M.decode_refusal(bytes) or nil
end

M.DOWN = M.refusal("CLUSTERDOWN", "The cluster is down: there is no leader now, and the command was not executed")
M.LATE = M.refusal("CLUSTERDOWN", "The leader is busy, or this member is behind it: the command was not executed")
M.UNREACHABLE = M.refusal("CLUSTERDOWN", "This node cannot reach the shard: the command was not executed")
M.NOT_SERVED = M.refusal("CLUSTERDOWN", "Hash slot not served")
M.UNKNOWN = resp.error(
  "UNKNOWN the leadership was lost, or the result is late: the command may or may not have been executed")

---Replaces DOWN if this member knows a leader.
---@param err lunode.resp.raw
---@param driver lunode.raft.driver?
---@return lunode.resp.raw
function M.for_member(err, driver)
  return err == M.DOWN and driver and driver:leader() and M.LATE or err
end

---What commands that write get while the disk has no room for them.
---@param err string
---@return lunode.resp.raw
function M.misconf(err)
  return M.refusal("MISCONF", "Errors writing to the log: " .. err)
end

---The first word of an error reply, as INFO errorstats counts them; nil: the value is none.
M.code = dispatching.error_code

---For xpcall around what runs a command.
---@param err any
---@return any
function M.with_traceback(err)
  return type(err) == "string" and tracebacks.add(err, 2) or err
end

---Reports a bug of a command. The simulator wraps this function.
---@param command string
---@param text string
function M.log_failure(command, text)
  logger.traceback(("command %s: %s"):format(command, text))
end

---The reply to a command that raised, and whether its connection must be closed.
---@param entry table?
---@param err any
---@param store lunode.store_handle
---@return any reply, boolean faulty
function M.answer_for(entry, err, store)
  if type(err) == "userdata" and getmetatable(err) == RAW then
    return err, false
  end
  local _, _, failure = pcall(store.failures, store) -- it may be closed
  if failure and type(err) == "string" and err:find(failure, 1, true) then
    logger.error("command %s: %s", entry and entry.name or "?", failure)
    return M.refusal("MISCONF", "The command was not executed: " .. failure), true
  end
  local shown, text = pcall(tostring, err)
  M.log_failure(entry and entry.name or "?", shown and text or "an error value that cannot be shown")
  return INTERNAL_ERROR, getmetatable(err) ~= M.CUSTOM_FAILURE
end

return M
