-- The payload of FUNCTION DUMP and FUNCTION RESTORE. It is Redis's, so libraries can move in both directions.
local outputs = require "lunode.redis.rdb.output"
local rdb = require "lunode.redis.rdb"
local resp = require "lunode.resp"

local M = {}

local MAX_BYTES = 512 << 20 -- after decompression

local BAD_CHECKSUM = resp.error("ERR DUMP payload version or checksum are wrong")
local NO_LIBRARY = resp.error("ERR given type is not a function")
local BAD_LIBRARY = resp.error("ERR failed loading the given functions payload")

---@param texts string[]  the libraries' code
---@return string
function M.pack(texts)
  return outputs.payload(function(output)
    output.version = outputs.VERSION_7
    for _, text in ipairs(texts) do
      output:library(text)
    end
  end)
end

---Returns the code of the libraries in a payload. Raises an error reply if the payload is invalid.
---@param payload string
---@param any_version? boolean  accept the payloads of servers after Redis 7.0, which old log entries must refuse
---@return string[]
function M.unpack(payload, any_version)
  local version = rdb.payload_version(payload)
  if not version or version > outputs.VERSION_7 and not any_version then
    error(BAD_CHECKSUM, 0)
  end
  local ok, texts = pcall(rdb.read_libraries, payload, MAX_BYTES)
  return ok and texts or error(ok and NO_LIBRARY or BAD_LIBRARY, 0)
end

return M
