-- A watch as a client has it: the cursor, and requests for the batch after it on whichever member answers.

local suggest = require "lunode.options.suggest"

local M = {}

M.IDLE = 15 -- seconds after which a request gets an empty batch with a newer cursor

---Committed changes under a prefix, in order. The writes of one call are never split between batches.
---@class lunode.service.changes
---@field cursor string  pass it as `after` to continue behind this batch, on any member
---@field snapshot boolean  `changes` are all rows under the prefix
---@field changes { key: string, value: any }[]  a change without a value is a deletion or an expiry

---@class lunode.service.watch_options
---@field after? string  a cursor (default: start with a snapshot)
---@field key? string|number  in a sharded service, the key whose rows are watched

---The result of `client:watch(prefix, options)`. `for batch in watch do` raises the errors that `next` returns.
---@class lunode.service.watch
---@field cursor string?  of the last batch that was returned
---@field private ask fun(args: any[]): lunode.service.changes?, lunode.rpc.error?
---@field private prefix string
---@field private key any
---@field private first lunode.service.changes?
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.watch" }

---Waits for the next batch. It continues on another member if one fails. After an error it can be called again.
---@return lunode.service.changes? batch
---@return lunode.rpc.error? err  "ECURSOR": the changes after the cursor are no longer known
function methods:next()
  local batch = self.first
  self.first = nil
  while true do
    if batch then
      self.cursor = batch.cursor
      if batch.snapshot or batch.changes[1] then
        return batch
      end
    end
    local err
    batch, err = self.ask({ self.prefix, { after = self.cursor, key = self.key } })
    if not batch then
      return nil, err
    end
  end
end

function metatable:__call()
  local batch, err = self:next()
  return batch or error(err, 0)
end

---@param ask fun(args: any[]): lunode.service.changes?, lunode.rpc.error?
---@param prefix string
---@param options? lunode.service.watch_options
---@return lunode.service.watch? watch
---@return lunode.rpc.error? err
function M.open(ask, prefix, options)
  options = options or {}
  suggest.check("client:watch", options, { "after", "key" }, 3)
  local first, err = ask({ prefix, { after = options.after, key = options.key, wait = false } })
  if not first then
    return nil, err
  end
  local self = { cursor = options.after, ask = ask, prefix = prefix, key = options.key, first = first }
  setmetatable(self, metatable)
  return self
end

return M
