-- The replies that a terminal has shown by itself, as entries of a saved session. Showing a reply does not consume it,
-- so the spec reads those that no later input has read, at the place where they were shown.

local M = {}

local READS = { line = true, receive = true } -- beside those that begin with "read"
local RESETS = { abort = true, close = true, connect = true, start_tls = true, talk = true }

---@class lunode.test.arrival
---@field feed lunode.repl.feed
---@field data string
---@field entry table?  of the session, once the arrival has its place

---@class lunode.test.arrivals
---@field missed integer  the replies that the spec cannot read
---@field private unread table<lunode.repl.link, lunode.test.arrival[]>
---@field private is_behind table<lunode.repl.link, true>  the spec has left one unread, which its next read would get
---@field private unplaced lunode.test.arrival[]
local methods = {}
local metatable = { __index = methods }

---@return lunode.test.arrivals
function M.new()
  return setmetatable({ missed = 0, unread = {}, is_behind = {}, unplaced = {} }, metatable)
end

local function can_read(link)
  return not link.has_talked and (link.kind ~= "udp" or not link.decoder)
end

---@param feed lunode.repl.feed
---@param data string?  nil for a message that no method returns
function methods:add(feed, data)
  local link, last = feed.link, self.unplaced[#self.unplaced]
  if not (data and link and can_read(link)) then
    self.missed = self.missed + 1
  elseif link.kind == "tcp" and last and last.feed == feed then
    last.data = last.data .. data
  else
    local arrival = { feed = feed, data = data }
    self.unread[link] = self.unread[link] or {}
    table.insert(self.unread[link], arrival)
    table.insert(self.unplaced, arrival)
  end
end

-- Forgets a client's unread arrivals, and returns them.
local function take(self, link)
  local arrivals, others = self.unread[link], {}
  for _, arrival in ipairs(self.unplaced) do
    others[#others + 1] = arrival.feed.link ~= link and arrival or nil
  end
  self.unread[link], self.is_behind[link], self.unplaced = nil, nil, others
  return arrivals
end

-- The input's own result has the first of them, so the spec must read the others after it.
local function move_after_read(self, link)
  local list = {}
  for i, arrival in ipairs(take(self, link)) do
    list[i] = arrival.data
    if arrival.entry then
      arrival.entry.code, arrival.entry.values = nil, nil
    end
  end
  if link.kind == "tcp" then
    local left = link.count_shown()
    list = { left > 0 and table.concat(list):sub(-left) or nil }
  else
    table.remove(list, 1)
  end
  for _, data in ipairs(list) do
    self:add(link.feed, data)
  end
end

---Takes note of a call of a client that has returned.
---@param link lunode.repl.link
---@param name any
function methods:note_call(link, name)
  if not self.unread[link] then
    return
  elseif READS[name] or tostring(name):find "^read" then
    move_after_read(self, link)
  elseif RESETS[name] then
    for _, arrival in ipairs(take(self, link)) do
      self.missed = self.missed + (arrival.entry and 0 or 1)
    end
  end
end

---Makes entries of the arrivals since the last call.
---@param add fun(code: string, data: string): table  adds an entry that asserts the result of the code
function methods:place(add)
  for _, arrival in ipairs(self.unplaced) do
    local variable, link = arrival.feed.variable(), assert(arrival.feed.link)
    if not variable or self.is_behind[link] then
      self.missed, self.is_behind[link] = self.missed + 1, true
    elseif link.kind == "tcp" then
      arrival.entry = add(("%s:read(%d)"):format(variable, #arrival.data), arrival.data)
    else
      arrival.entry = add(("(%s:read())"):format(variable), arrival.data)
    end
  end
  self.unplaced = {}
end

return M
