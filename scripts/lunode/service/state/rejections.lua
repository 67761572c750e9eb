-- The deploys that were rejected since the running code took over (docs/internals/deploys.md).
--
--   "k" → {format, {rejection, …}}, the newest first

local collections = require "lunode.util.collections"
local msgpack = require "lunode.msgpack"

local M = {}

M.ROW = "k"
local FORMAT, MAX_KEPT = 1, 16

---@class lunode.service.rejection
---@field id integer  of the code
---@field version integer
---@field message string
---@field tokens integer[]  of the offers that it makes void

---@param bytes string?  the value of the row
---@return lunode.service.rejection[]
function M.decode(bytes)
  return bytes and msgpack.decode(bytes)[2] or {}
end

---@param rejection lunode.service.rejection
---@param earlier lunode.service.rejection[]
---@return string bytes
function M.encode(rejection, earlier)
  return msgpack.encode { FORMAT, table.move(earlier, 1, MAX_KEPT - 1, 2, { rejection }) }
end

---Why code was rejected, if it was.
---@param list lunode.service.rejection[]
---@param id integer
---@param token? integer  only the rejection of this offer counts
---@return string?
function M.find(list, id, token)
  for _, rejection in ipairs(list) do
    if rejection.id == id and (not token or collections.index_of(rejection.tokens, token)) then
      return rejection.message
    end
  end
end

return M
