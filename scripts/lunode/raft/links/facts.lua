-- What each member of a cluster tells every other one of itself: when they connect, when it has changed, and again
-- until that is answered, as a member that starts does not listen yet. Does not know what it means.
--
--   {kind, value}     {kind}

local collections = require "lunode.util.collections"
local loop = require "lunode.loop"
local sorted = require "lunode.sorted"

local M = {}

local AGAIN = 0.5 -- seconds until it is told again

---@class lunode.raft.facts
---@field told table<string, any>  what others have told last, by their ids
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.facts" }

---@param member lunode.raft.driver
---@param kind string
---@param value fun(): any  what there is to tell now
---@return lunode.raft.facts
function M.new(member, kind, value)
  return setmetatable({
    member = member, kind = kind, value = value,
    told = {},
    unanswered = {}, -- id → when to tell it again
  }, metatable)
end

---As `new`, and has the driver deliver the messages of that kind.
---@param member lunode.raft.driver
---@param kind string
---@param value fun(): any
---@param on_told fun(from: string, value: any, extra: any)
---@return lunode.raft.facts
function M.listen(member, kind, value, on_told)
  local self = M.new(member, kind, value)
  member:listen({
    was_told = function(_, from, what, answer)
      self:was_told(from, what[2], answer)
      on_told(from, what[2], what[3])
    end,
    was_answered = function(_, from) self:was_answered(from) end,
    link_changed = function(_, id, up) self:link_changed(id, up) end,
  }, kind)
  return self
end

local function tell(self, id)
  self.unanswered[id] = loop.now() + AGAIN
  self.member:tell(id, { self.kind, self.value() })
end

---It has changed. A joining member has no member list yet, so it also tells those from which it has heard.
function methods:tell_all()
  local ids = collections.merge(collections.set_of(self.member:others()), self.told)
  for _, id in ipairs(sorted.keys(ids)) do
    tell(self, id)
  end
end

---The connection to another member stands, or is lost.
---@param id string
---@param up boolean
function methods:link_changed(id, up)
  if up then
    tell(self, id)
  else
    self.unanswered[id] = nil
  end
end

---To be called several times a second.
function methods:tick()
  if not next(self.unanswered) then
    return
  end
  for _, id in ipairs(self.member:config().ids) do
    local due = self.unanswered[id]
    if due and due <= loop.now() then
      tell(self, id)
    end
  end
end

---Another member has heard.
---@param id string
function methods:was_answered(id)
  self.unanswered[id] = nil
end

---Another member tells what it has.
---@param from string
---@param value any
---@param answer fun(what: any)
function methods:was_told(from, value, answer)
  self.told[from] = value
  answer { self.kind }
end

return M
