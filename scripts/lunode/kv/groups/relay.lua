-- Passes the messages that transactions and scripts publish on to the other groups, from the leader. The publishing
-- command's reply waits until they have them, so that the client's next message cannot arrive first. It does not wait
-- long for a group that is down: that would make every script that publishes depend on all groups.
local errands = require "lunode.kv.groups.errands"
local loop = require "lunode.loop"

local M = {}

local MAX_WAIT = 0.5 -- seconds
local MINUS = ("-"):byte()

---@class lunode.kv.relayed_message
---@field groups table<string, boolean>  that are waited for
---@field expires number
---@field on_done fun()?

---@class lunode.kv.relay
---@field last lunode.kv.relayed_message?  if it is in flight, and no reply waits for it yet
---@field private router lunode.kv.shard_router
---@field private held lunode.kv.relayed_message[]  those that a reply waits for, or did until recently
---@field private is_late table<string, boolean>  groups that are not waited for until they take a message again
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.relay" }

---@param router lunode.kv.shard_router
---@return lunode.kv.relay
function M.new(router)
  return setmetatable({ router = router, last = nil, held = {}, is_late = {} }, metatable)
end

local function release(self, relayed)
  local on_done = relayed.on_done
  relayed.on_done, self.last = nil, self.last ~= relayed and self.last or nil
  if on_done then
    on_done()
  end
end

---@param channel string
---@param message string
function methods:publish(channel, message)
  local groups, relayed = self.router.groups, { groups = {}, expires = loop.now() + MAX_WAIT }
  for _, name in ipairs(groups:leads() and not groups:is_new() and groups:names() or {}) do
    if name ~= groups.name then
      relayed.groups[name] = groups.is_holder[name] and not self.is_late[name] or nil
      errands.send(self.router, name, "publish", { channel, message }, function(bytes)
        relayed.groups[name], self.is_late[name] = nil, bytes:byte() == MINUS
        if not next(relayed.groups) then
          release(self, relayed)
        end
      end)
    end
  end
  self.last = next(relayed.groups) and relayed or nil -- links keep the order, so the last message is enough
end

---Calls `fn` when the other groups have the last message. REQUIRES: `last` is set.
---@param fn fun()
function methods:await(fn)
  local relayed = assert(self.last)
  relayed.on_done, self.held[#self.held + 1], self.last = fn, relayed, nil
end

---To be called several times in an election timeout.
function methods:tick()
  local held = self.held
  self.held = {}
  for _, relayed in ipairs(held) do
    if relayed.on_done and loop.now() < relayed.expires then
      self.held[#self.held + 1] = relayed
    else
      for name in pairs(relayed.groups) do -- in any order
        self.is_late[name] = true
      end
      release(self, relayed)
    end
  end
end

return M
