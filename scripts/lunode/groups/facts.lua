-- What a process says of itself in etcd: keys that have its lease, and so go soon after it does. Each is written again
-- until etcd has it, and whenever the lease was lost.
local task = require "lunode.task"

local M = {}

local PAUSE = 1 -- seconds, after a failure

---@class lunode.groups.facts
---@field lease lunode.etcd.lease?  once it is granted
---@field private granting lunode.etcd.lease  the same one, before that
---@field private wanted table<string, string>
---@field private told table<string, string>
---@field private order string[]
---@field private changed lunode.task.event
---@field private is_withdrawn boolean
---@field private worker lunode.task
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.facts" }

local function take_lease(self)
  self.lease, self.told = nil, {}
  local lease = self.client:lease(self.ttl, { on_lost = function()
    take_lease(self)
  end })
  self.granting = lease
  lease:on_granted(function()
    self.lease = lease
    self.changed:resolve()
  end)
end

local function next_due(self)
  for _, key in ipairs(self.lease and self.order or {}) do
    if self.told[key] ~= self.wanted[key] then
      return key
    end
  end
end

local function keep(self)
  while true do
    local key, lease = next_due(self), self.lease
    if not key then
      self.changed = task.event()
      self.changed:wait()
    else
      self.told[key] = self.wanted[key] -- before the reply, which a watch's news of a later write may overtake
      if self.client:put(key, self.wanted[key], { lease = lease }) then
        self.told[key] = nil
        task.sleep(PAUSE)
      end
    end
  end
end

---@param client lunode.etcd.client
---@param ttl integer  seconds that the keys outlast the process
---@return lunode.groups.facts
function M.new(client, ttl)
  local self = setmetatable({
    client = client, ttl = ttl, lease = nil, wanted = {}, told = {}, order = {}, changed = task.event(), worker = nil,
    is_withdrawn = false,
  }, metatable)
  take_lease(self)
  self.worker = task.spawn(keep, self)
  return self
end

---@param key string
---@param value string
function methods:set(key, value)
  if self.wanted[key] == value then
    return
  elseif self.wanted[key] == nil then
    table.insert(self.order, key)
  end
  self.wanted[key] = value
  self.changed:resolve()
end

---@param key string
---@return boolean  whether `set` was called for the key
function methods:has(key)
  return self.wanted[key] ~= nil
end

---Somebody has written one of the keys; if it was not us, it is written again.
---@param key string
---@param value string?
function methods:was_seen(key, value)
  if self.told[key] and self.told[key] ~= value then
    self.told[key] = nil
    self.changed:resolve()
  end
end

---A watch has missed changes, so any of the keys may be gone.
function methods:write_again()
  self.told = {}
  self.changed:resolve()
end

---They are no longer so: their keys go, where nobody else has written them meanwhile.
function methods:withdraw()
  if not self.is_withdrawn then
    self.is_withdrawn = true
    self:close()
    self.granting:revoke(function() end)
  end
end

function methods:close()
  self.worker:cancel()
end

return M
