-- Shard channels (SSUBSCRIBE) across groups. A client that is not cluster-aware receives every message of its channel
-- once and in order, through migrations and failovers. If that is impossible, its connection is closed.
--
-- For each channel that another group has, this node keeps a cursor: a position in that group's history
-- (kv.groups.shard_history). It follows the slot from group to group, and ends when it has caught up with this node's
-- own group. Until then, this group's own messages in the channel do not reach those clients directly.
--
-- Commands on a link, and the pushes that follow them:
--
--   \0listen channel index count move   → lunode.kv.shard_replay; unused fields are empty
--   \0unlisten channel                  no reply
--   smessage channel message
--   position index                      of all channels on the link, so that idle cursors do not age out of the history
--   departed channel group move
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local histories = require "lunode.kv.groups.shard_history"
local links = require "lunode.kv.groups.links"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local peers = require "lunode.kv.groups.peers"
local resp = require "lunode.resp"
local slot_of = require("lunode.slot").of
local sorted = require "lunode.sorted"

local M = {}

local REFRESH = 1 -- seconds between two `position` pushes, and between two reviews of all cursors
local NOTHING = resp.raw ""

---@class lunode.kv.shard_cursor: lunode.kv.shard_position
---@field channel string
---@field group string?  whose history the position refers to; nil: it has no position yet
---@field number integer?  of that group; a replacement has another log
---@field source lunode.kv.shard_source?  that was asked for the channel
---@field is_live boolean?  the source has confirmed it

---@class lunode.kv.shard_source  a member of another group
---@field link lunode.kv.link
---@field cursors table<string, lunode.kv.shard_cursor>
---@field asked {cursor: lunode.kv.shard_cursor, group: string}[]  in order; those after `answered` have no reply yet
---@field sent integer
---@field answered integer

---@class lunode.kv.shard_subscriptions
---@field private router lunode.kv.shard_router
---@field private node lunode.kv.node
---@field private groups lunode.kv.groups
---@field private history lunode.kv.shard_history
---@field private cursors table<string, lunode.kv.shard_cursor>  by channel
---@field private sources table<string, lunode.kv.shard_source>  by address
---@field private waiting lunode.kv.group_call[]  SSUBSCRIBE commands whose cursors have no position yet
---@field private followers table<lunode.kv.session, boolean>  other nodes that have sent \0listen
---@field private changes integer?  of the node's channels at the last review; nil: a review is due
---@field private refresh_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.shard_subscriptions" }

---@param session lunode.kv.session
local function is_plain(session)
  return not session.redirects
end

---@param session lunode.kv.session
local function is_cluster_aware(session)
  return session.redirects
end

local function ignore() end

---@param router lunode.kv.shard_router
---@param groups lunode.kv.groups
---@return lunode.kv.shard_subscriptions
function M.new(router, groups)
  local self = setmetatable({
    router = router, node = router.node, groups = groups, history = histories.new(groups), cursors = {}, sources = {},
    waiting = {}, followers = {}, changes = nil, refresh_at = 0,
  }, metatable)
  self.node.channels.on_shard_message = function(channel, message)
    return self:on_message(channel, message)
  end
  return self
end

---@private
---@param channel string
---@return boolean
function methods:is_local(channel)
  local state = self.groups.ownership:state(slot_of(channel))
  return state == "here" or state == "leaving"
end

---@private
---@param channel string
---@param is_meant fun(session: lunode.kv.session): boolean?
---@return lunode.kv.session[]
function methods:subscribers(channel, is_meant)
  local listeners, list = self.node.channels.shards[channel], {}
  for _, session in ipairs(listeners and listeners.list or {}) do
    list[#list + 1] = is_meant(session) and session or nil
  end
  return list
end

---Tells subscribers that they have missed messages, in the only way that the protocol has.
---@private
---@param channel string
---@param is_meant fun(session: lunode.kv.session): boolean?
function methods:disconnect(channel, is_meant)
  for _, session in ipairs(self:subscribers(channel, is_meant)) do
    logger.warn("groups: closing the connection of client %d, which may have missed messages of a shard channel",
      session.id)
    self.node.channels:forget(session)
    session.conn:close()
  end
end

-- ---------------------------------------------------------------- cursors

local UNLISTEN = peers.add_command(entries.new("unlisten", {
  arity = 2, counted_as = false, log_name = "\0unlisten", flags = { "admin", "allow_busy" },
  run = function(ctx, channel)
    ctx.node.channels:unsubscribe(ctx.session, "shards", channel)
    return NOTHING
  end,
}))

local LISTEN = peers.add_command(entries.new("listen", {
  arity = 5, counted_as = false, log_name = "\0listen", flags = { "admin" },
  run = function(ctx, channel, index, count, move)
    return ctx.node.groups.subscriptions:serve(ctx.session, channel,
      { index = math.tointeger(index), count = math.tointeger(count), move = math.tointeger(move) })
  end,
}))

---@param cursor lunode.kv.shard_cursor
local function detach(cursor)
  local source = cursor.source
  if source then
    source.cursors[cursor.channel], cursor.source, cursor.is_live = nil, nil, false
    source.link:say(resp.command(UNLISTEN.log_name, cursor.channel))
  end
end

---Gives a channel a new cursor, or none. Late replies for the old one are ignored.
---@private
---@param channel string
---@param cursor table?
function methods:replace(channel, cursor)
  if self.cursors[channel] then
    detach(self.cursors[channel])
  end
  self.cursors[channel] = cursor
  if cursor then
    cursor.channel = channel
    self:advance(cursor)
  end
end

---@private
---@param cursor lunode.kv.shard_cursor
---@param group string  that has answered
---@param replay lunode.kv.shard_replay
function methods:take(cursor, group, replay)
  local outcome, channel = replay[1], cursor.channel
  for _, message in ipairs(replay[2] or {}) do
    self.node.channels:deliver_shard(channel, message, is_plain)
  end
  if outcome == "moved" then
    self:replace(channel, { group = replay[3], move = replay[4] })
  elseif outcome == "lost" then
    self:disconnect(channel, is_plain)
    self:replace(channel, nil)
    self.changes = nil
  elseif outcome == "behind" then
    detach(cursor)
    self.changes = nil
  elseif group == self.groups.name then
    self:replace(channel, nil)
  else
    local known = self.groups.map.groups[group]
    cursor.group, cursor.number = group, cursor.number or known and known.number
    cursor.index, cursor.count, cursor.move, cursor.is_live = replay[3], replay[4], nil, true
  end
end

---@private
---@param source lunode.kv.shard_source
---@param reply any
function methods:on_reply(source, reply)
  source.answered = source.answered + 1
  local asked = source.asked[source.answered]
  local cursor = asked.cursor
  source.asked[source.answered] = nil
  if cursor.source ~= source or cursor.is_live then
    return
  elseif reply.err then
    local refusal = errors.decode_refusal("-" .. reply.err)
    if refusal and (refusal.address or "") ~= "" then
      self.groups:leads_at(refusal.address, slot_of(cursor.channel))
    end
    self:take(cursor, asked.group, { "behind" })
  else
    self:take(cursor, asked.group, reply)
  end
  self:admit()
end

---@private
---@param source lunode.kv.shard_source
---@param message any  a push or a reply
function methods:on_link_message(source, message)
  local kind, asked = message[1], source.cursors[message[2]]
  local cursor = asked and asked.is_live and asked or nil
  if kind == "position" then
    for _, one in pairs(source.cursors) do -- in any order
      if one.is_live then
        one.index, one.count = message[2], 0
      end
    end
  elseif kind == "smessage" then
    if cursor then
      cursor.count = cursor.count and cursor.count + 1
      self.node.channels:deliver_shard(cursor.channel, message[3], is_plain)
    end
  elseif kind == "departed" then
    if cursor then
      self:replace(cursor.channel, { group = message[3], move = message[4] })
    end
  else
    self:on_reply(source, message)
  end
end

---@private
---@param address string
---@return lunode.kv.shard_source
function methods:source_at(address)
  if not self.sources[address] then
    local source = { cursors = {}, asked = {}, sent = 0, answered = 0 }
    source.link = links.new(self.node, address, 3, ignore, ignore, function(bytes)
      self:on_link_message(source, resp.decode(bytes))
    end)
    self.sources[address] = source
  end
  return self.sources[address]
end

---Asks the member that should serve a cursor, unless it was asked already.
---@private
---@param cursor lunode.kv.shard_cursor
function methods:advance(cursor)
  local groups, channel = self.groups, cursor.channel
  local name = cursor.group or groups:route(slot_of(channel))
  local group = groups.map.groups[name]
  if cursor.group == groups.name then
    return self:take(cursor, groups.name, self.history:replay(channel, cursor))
  elseif not cursor.group and self:is_local(channel) then
    return self:replace(channel, nil)
  elseif cursor.number and cursor.number ~= (group and group.number) -- the group was replaced or removed
    or cursor.move and not group and cursor.move < (groups.map.next_move or 0) then
    return self:take(cursor, cursor.group, { "lost" })
  end
  local address = group and name ~= groups.name and not groups:is_new() and groups:address_of(name --[[@as string]])
  if not address or cursor.source and cursor.source.link.address == address then
    return
  end
  local source = self:source_at(address)
  detach(cursor)
  source.sent, source.cursors[channel], cursor.source = source.sent + 1, cursor, source
  source.asked[source.sent] = { cursor = cursor, group = name --[[@as string]] }
  source.link:say(resp.command(LISTEN.log_name, channel, cursor.index or "", cursor.count or "", cursor.move or ""))
end

---Brings the cursors in line with the subscribers, the map and the links.
---@private
function methods:review()
  local wanted = {}
  for channel in pairs(self.node.channels.shards) do -- in any order
    wanted[channel] = (self.cursors[channel] or not self:is_local(channel)) and self:subscribers(channel, is_plain)[1]
      and true or nil
  end
  for _, call in ipairs(self.waiting) do
    for _, channel in ipairs(call.args) do
      wanted[channel] = true
    end
  end
  self.changes = self.node.channels.changes
  for _, channel in ipairs(sorted.keys(self.cursors)) do
    if not wanted[channel] then
      self:replace(channel, nil)
    end
  end
  for _, channel in ipairs(sorted.keys(wanted)) do
    if self.cursors[channel] then
      self:advance(self.cursors[channel])
    elseif not self:is_local(channel) then
      self:replace(channel, {})
    end
  end
end

---Runs the SSUBSCRIBE commands that can no longer miss a message, and refuses those that have waited too long.
---@private
function methods:admit()
  local waiting = self.waiting
  self.waiting = {}
  for _, call in ipairs(waiting) do
    local is_ready = true
    for _, channel in ipairs(call.args) do
      local cursor = self.cursors[channel]
      is_ready = is_ready and (cursor and cursor.group ~= nil or self:is_local(channel))
    end
    if is_ready then
      self.router:run_locally(call)
    elseif loop.now() >= call.deadline then
      self.router:finish(call, resp.encode(errors.UNREACHABLE))
      self.changes = nil
    else
      self.waiting[#self.waiting + 1] = call
    end
  end
end

---Takes a client's SSUBSCRIBE for a slot that this group does not serve. The client's later commands wait.
---@param call lunode.kv.group_call
function methods:subscribe(call)
  call.order:drain()
  self.waiting[#self.waiting + 1] = call
  for _, channel in ipairs(call.args) do
    if not self.cursors[channel] then
      self:replace(channel, {})
    end
  end
  self:admit()
end

-- ---------------------------------------------------------------- this group's channels

---@private
---@param channel string
---@param message string
---@return (fun(session: lunode.kv.session): boolean)?  selects the subscribers that receive it now; nil: all
function methods:on_message(channel, message)
  self.history:add_message(channel, message)
  local cursor = self.cursors[channel]
  return cursor and cursor.group and is_cluster_aware or nil
end

---Answers another node's \0listen.
---@param session lunode.kv.session
---@param channel string
---@param position lunode.kv.shard_position
---@return any reply
function methods:serve(session, channel, position)
  if not (position.index or position.move or self:is_local(channel)) then
    return self.groups:moved(slot_of(channel))
  end
  local replay = self.history:replay(channel, position)
  if replay[1] == "current" then
    self.followers[session] = true
    self.node.channels:subscribe(session, "shards", channel)
    self.node.channels:set_limit(session)
  end
  return replay
end

---@private
---@param session lunode.kv.session
---@param words any[]
function methods:push(session, words)
  self.node.channels:push(session, resp.encode(resp.push(words), 3))
end

---A log entry has given these slots to this group.
---@param first integer
---@param last integer
function methods:have_arrived(first, last)
  self.history:add_handover(first, last)
end

---A log entry says that another group has taken these slots. Cluster-aware clients subscribe there themselves.
---@param first integer
---@param last integer
function methods:have_gone(first, last)
  local channels, part = self.node.channels, self.groups.ownership.parts[first]
  self.history:add_handover(first, last)
  for _, channel in ipairs(sorted.keys(channels.shards)) do
    local slot, cursor = slot_of(channel), self.cursors[channel]
    if slot >= first and slot <= last then
      if not (cursor and cursor.group) and self:subscribers(channel, is_plain)[1] then
        self:replace(channel, { group = part.group, move = part.move })
      end
      for _, session in ipairs(self:subscribers(channel, is_cluster_aware)) do
        if self.followers[session] then
          channels:unsubscribe(session, "shards", channel)
          self:push(session, { "departed", channel, part.group, part.move })
        end
      end
      if channels.shards[channel] then
        channels:end_shard(channel, is_cluster_aware)
      end
    end
  end
end

---A snapshot has replaced the state, so this member has skipped the messages of some entries.
function methods:restart()
  self.history = histories.new(self.groups)
  for _, channel in ipairs(sorted.keys(self.node.channels.shards)) do
    self:disconnect(channel, self.cursors[channel] and is_cluster_aware or function()
      return true
    end)
  end
end

-- ---------------------------------------------------------------- the node

---@private
function methods:refresh()
  local index, sessions = self.history:position(), {}
  for session in pairs(self.followers) do -- sorted below
    self.followers[session] = not session.closed or nil
    sessions[#sessions + 1] = index and not session.closed and session or nil
  end
  table.sort(sessions, function(a, b)
    return a.id < b.id
  end)
  for _, session in ipairs(sessions) do
    self:push(session, { "position", index })
  end
  self.history:expire()
  self.refresh_at = loop.now() + REFRESH
  if next(self.cursors) or next(self.sources) then
    self.changes = nil
  end
end

---To be called several times in an election timeout.
function methods:tick()
  for _, address in ipairs(sorted.keys(self.sources)) do
    local source = self.sources[address]
    if source.link.closed then
      for _, cursor in pairs(source.cursors) do -- in any order
        detach(cursor)
      end
      self.groups:is_gone(address)
      self.sources[address], self.changes = nil, nil
    end
  end
  if loop.now() >= self.refresh_at then
    self:refresh()
  end
  if self.changes ~= self.node.channels.changes or self.waiting[1] then
    self:review()
    self:admit()
    for _, address in ipairs(sorted.keys(self.sources)) do
      if not next(self.sources[address].cursors) then
        self.sources[address].link:abort()
        self.sources[address] = nil
      end
    end
  end
end

return M
