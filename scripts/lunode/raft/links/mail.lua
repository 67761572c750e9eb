-- Messages between members that are not Raft's. They arrive in order, or are lost with their connection. A list that
-- begins with a word goes to the listener for that word, and anything else to the owner of the driver.
--
--   {"told", what}    {"answer", what}
--   {"admin", what}   {"admin", what}
--
-- Nodes have always sent admin requests as "told". The owner of a bare driver may tell anything, so there they have
-- frames of their own.

local M = {}

---@class lunode.raft.listener
---@field was_told? fun(self, from: string, what: any[], answer: fun(what: any[]))
---@field was_answered? fun(self, from: string, what: any[])
---@field link_changed? fun(self, id: string, up: boolean)

---@class lunode.raft.mail
---@field private transport lunode.raft.transport
---@field private owner { on_told: function?, on_answer: function?, on_link: function? }
---@field private kind "told"|"admin"
---@field private listeners lunode.raft.listener[]
---@field private by_word table<string, lunode.raft.listener>
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.mail" }

---@param transport lunode.raft.transport
---@param kind "told"|"admin"
---@param owner table
---@return lunode.raft.mail
function M.new(transport, kind, owner)
  return setmetatable({ transport = transport, kind = kind, owner = owner, listeners = {}, by_word = {} }, metatable)
end

---@param listener table  a lunode.raft.listener; it hears of connections after those that were added before
---@param ... string  its words
function methods:listen(listener, ...)
  self.listeners[#self.listeners + 1] = listener
  for _, word in ipairs { ... } do
    self.by_word[word] = listener
  end
end

---@param id string
---@param what any
---@return boolean sent
function methods:tell(id, what)
  return not self.transport.closed and self.transport:send(id, { self.kind, what })
end

---@param from string
---@param what any
---@param reply? fun(frame: any[])  nil: it is an answer
function methods:receive(from, what, reply)
  local listener = type(what) == "table" and self.by_word[what[1]]
  local answer = reply and function(value)
    reply { self.kind == "told" and "answer" or self.kind, value }
  end
  if listener then
    local method = listener[reply and "was_told" or "was_answered"]
    return method and method(listener, from, what, answer)
  end
  local fn = self.owner[reply and "on_told" or "on_answer"]
  return fn and fn(from, what, answer)
end

---@param id string
---@param up boolean
function methods:link_changed(id, up)
  for _, listener in ipairs(self.listeners) do
    if listener.link_changed then
      listener:link_changed(id, up)
    end
  end
  return self.owner.on_link and self.owner.on_link(id, up)
end

return M
