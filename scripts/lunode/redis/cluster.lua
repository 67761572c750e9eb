-- The connections of a Redis Cluster client. Routes each command to the node that has its key, follows MOVED and ASK,
-- and stops using a node that fails. A command whose slot is not known goes to the home node, which redirects it; the
-- home node also has the subscriptions. A transaction is buffered until EXEC, because only its keys tell its node.

local addresses = require "lunode.net.options"
local links = require "lunode.redis.link"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local sessions = require "lunode.redis.session"
local slots = require "lunode.slot"
local task = require "lunode.task"

local keyword = sessions.keyword

local M = {}

local MAX_REDIRECTIONS = 5
local MAX_NODES = 256
local RETRY_DELAY = 0.05 -- seconds
local OK, QUEUED = { ok = "OK" }, { ok = "QUEUED" }

-- Commands whose first argument is not a key, and which must all reach the same node.
local AT_HOME = {
  SUBSCRIBE = true, PSUBSCRIBE = true, UNSUBSCRIBE = true, PUNSUBSCRIBE = true, CLIENT = true, CLUSTER = true,
  CONFIG = true, INFO = true, SCAN = true, KEYS = true,
}

---Commands that go to one node together: a single command, or MULTI … EXEC.
---@class lunode.redis.request
---@field commands lunode.redis.command[]
---@field index integer      the position of its reply among the caller's replies
---@field address string?    the node that must get it, whatever the slot map says
---@field asking boolean?    whether the last redirection was ASK
---@field watch lunode.redis.link?  the connection on which the keys of this transaction are watched
---@field redirections integer

---@class lunode.redis.cluster
---@field session lunode.redis.session  that of the home node's link
---@field private options table
---@field private hooks lunode.redis.link_hooks
---@field private seed string
---@field private home string
---@field private known string[]  the nodes that can replace the home node
---@field private links table<string, lunode.redis.link>  by address
---@field private link_count integer
---@field private slots table<integer, string>
---@field private queued lunode.redis.command[]?  the open transaction, from its MULTI on
---@field private watch lunode.redis.link|false|nil  the link with watched keys; false if a WATCH failed
---@field private closed boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.redis.cluster" }

-- Redis writes IPv6 addresses without brackets, and omits the host if it is the one that the client is connected to.
---@param host string
---@param port string
---@param link lunode.redis.link
---@return string
local function address_from(host, port, link)
  return addresses.join(host == "" and link.host or host:match "^%[(.*)%]$" or host, math.tointeger(port))
end

-- Learns the other nodes while one is reachable, primaries first.
---@private
---@param link lunode.redis.link
function methods:discover(link)
  link:post({ "CLUSTER", "NODES" }, function(text)
    if type(text) ~= "string" then
      return
    end
    local known, seen = { self.seed }, { [self.seed] = true }
    for _, role in ipairs { "master", "slave" } do
      for host, port, flags in text:gmatch "%x+ (%S*):(%d+)@%S* (%S+)" do
        local address = address_from(host, port, link)
        if flags:find(role) and not flags:find "noaddr" and not seen[address] then
          known[#known + 1], seen[address] = address, true
        end
      end
    end
    self.known = known
  end)
end

---@private
---@param address string
---@return lunode.redis.link?
function methods:link_to(address)
  local link = self.links[address]
  if link or self.link_count >= MAX_NODES then
    return link
  end
  local host, port = addresses.address(address, "redis")
  link = links.new({ address = address, host = host, port = port }, self.options, {
    tell = self.hooks.tell,
    on_push = self.hooks.on_push,
    on_ready = function()
      if link.is_cluster then
        self:discover(link)
      end
    end,
    on_down = function()
      if link.attempts > 1 and not link.refused then -- one lost connection does not mean that the node is down
        self:avoid(link)
      end
    end,
    on_setting = function()
      for _, other in pairs(self.links) do
        if other ~= link then
          other:resynchronize()
        end
      end
    end,
  }, self.session.settings)
  self.links[address], self.link_count = link, self.link_count + 1
  return link
end

-- Stops routing commands to a node that has failed, until another node redirects to it again.
---@private
---@param link lunode.redis.link
function methods:avoid(link)
  local address = link.address
  if self.closed or self.links[address] ~= link then
    return
  end
  for slot, owner in pairs(self.slots) do
    if owner == address then
      self.slots[slot] = nil
    end
  end
  local was_home = address == self.home
  if was_home then
    local position = 0
    for i, known in ipairs(self.known) do
      position = known == address and i or position
    end
    self.home = self.known[position % #self.known + 1]
  end
  if address == self.home or not was_home and link.status == "connected" then
    return -- it is the only known node, or it may still answer other commands
  end
  self.links[address], self.link_count = nil, self.link_count - 1
  link:close()
  if was_home then
    local home = assert(self:link_to(self.home))
    home.session.subscriptions = self.session.subscriptions
    self.session = home.session
    home:resynchronize()
  end
end

---@private
---@param request lunode.redis.request
---@return string address
function methods:route(request)
  local command = request.commands[2] or request.commands[1]
  local key = not AT_HOME[keyword(command)] and command[2]
  return request.address or key and self.slots[slots.of(tostring(key))] or self.home
end

-- Returns the reply to a request, or nil if the request was redirected and must be sent again.
---@private
---@param request lunode.redis.request
---@param link lunode.redis.link
---@param replies any[]  to the request's commands
---@return any
function methods:outcome(request, link, replies)
  local reply, cause = replies[#replies], nil
  local err = type(reply) == "table" and reply.err
  if not err then
    if keyword(request.commands[1]) == "WATCH" then
      self.watch = (self.watch == nil or self.watch == link) and link
      return self.watch and reply or { err = "CROSSSLOT the watched keys must be on one node, and must stay there" }
    end
    return reply
  end
  for i = 1, #replies - 1 do -- the error for which EXEC aborted the transaction
    cause = cause or type(replies[i]) == "table" and replies[i].err
  end
  local kind, slot, host, port = (cause or err):match "^(%u+) (%d+) (%S*):(%d+)$"
  if (kind == "MOVED" or kind == "ASK") and not request.watch and request.redirections < MAX_REDIRECTIONS then
    request.address, request.asking = address_from(host, port, link), kind == "ASK"
    request.redirections = request.redirections + 1
    if kind == "MOVED" then
      self.slots[math.tointeger(slot)] = request.address
    end
    return nil
  elseif (cause or err):find "^CLUSTERDOWN" and link.address ~= self.home then
    self:avoid(link) -- it may be cut off from the node that has replaced it
  end
  return cause and { err = ("%s (%s)"):format(err, cause) } or reply
end

-- Sends requests to one node. Stores their replies in `results`, and adds those to send again to `again`.
---@private
---@param address string
---@param requests lunode.redis.request[]
---@param results any[]
---@param again lunode.redis.request[]
---@param deadline number
---@return boolean? ok, string? err, string? code
function methods:ask_node(address, requests, results, again, deadline)
  local commands, last, watch = {}, {}, nil
  for i, request in ipairs(requests) do
    commands[#commands + 1] = request.asking and { "ASKING" } or nil
    table.move(request.commands, 1, #request.commands, #commands + 1, commands)
    last[i], watch = #commands, watch or request.watch
  end
  local link = watch or self:link_to(address)
  if not link then
    return nil, ("more than %d nodes"):format(MAX_NODES), "ENOBUFS"
  end
  local was_blocked = link.blocked
  local replies, err, code, unsent = link:ask(commands)
  if replies then
    for i, request in ipairs(requests) do
      local own = table.move(replies, last[i] - #request.commands + 1, last[i], 1, {})
      results[request.index] = self:outcome(request, link, own)
      again[#again + 1] = results[request.index] == nil and request or nil
    end
    return true
  elseif code == "ETIMEDOUT" and not was_blocked then
    self:avoid(link)
  end
  if not unsent or not link.closed or self.closed or watch then
    return nil, err, code
  elseif loop.clock() >= deadline then
    return nil, ("%s: no connection: %s"):format(address, link.trouble or "timed out"), link.code or "ETIMEDOUT"
  end
  task.sleep(RETRY_DELAY)
  for _, request in ipairs(requests) do
    request.address, request.asking, request.redirections = nil, nil, 0
    again[#again + 1] = request
  end
  return true
end

-- Sends requests until each has its reply in `results`.
---@private
---@param requests lunode.redis.request[]
---@param results any[]
---@return boolean? ok, string? err, string? code
function methods:run(requests, results)
  local deadline = loop.clock() + self.options.timeout
  while requests[1] do
    local by_address, order, again = {}, {}, {}
    for _, request in ipairs(requests) do
      local address = self:route(request)
      if not by_address[address] then
        by_address[address], order[#order + 1] = {}, address
      end
      table.insert(by_address[address], request)
    end
    for _, address in ipairs(order) do
      if self.closed then
        return nil, "the client is closed", "ENOTCONN"
      end
      local ok, err, code = self:ask_node(address, by_address[address], results, again, deadline)
      if not ok then
        return nil, err, code
      end
    end
    table.sort(again, function(a, b)
      return a.index < b.index
    end)
    requests = again
  end
  return true
end

-- Tracks transactions. Returns the request for a command, the command's reply if that is already known, or both.
---@private
---@param command lunode.redis.command
---@param index integer
---@return lunode.redis.request?, any
function methods:plan(command, index)
  local name, queued, watch = keyword(command), self.queued, self.watch
  local request = { commands = { command }, index = index, redirections = 0 }
  if queued and (name == "MULTI" or name == "WATCH") then
    return nil, { err = ("ERR %s inside MULTI is not allowed"):format(name) }
  elseif name == "MULTI" then
    self.queued = { command }
    return nil, OK
  elseif queued and name ~= "EXEC" and name ~= "DISCARD" and name ~= "RESET" then
    queued[#queued + 1] = command
    return nil, QUEUED
  elseif not queued and name ~= "UNWATCH" and name ~= "RESET" then
    return request
  end
  self.queued, self.watch = nil, nil
  if name == "RESET" then
    return request
  elseif watch == false or watch and watch.closed then
    return nil, name == "EXEC" and resp.null or OK
  elseif queued and name == "EXEC" then
    queued[#queued + 1], request.commands = command, queued
  else
    request.commands = { { "UNWATCH" } }
  end
  request.watch, request.address = watch, watch and watch.address
  return request
end

---Sends commands to their nodes and waits for the replies. Results are those of a link's `ask`.
---@param commands lunode.redis.command[]
---@return any[]? replies
---@return string? err, string? code
function methods:ask(commands)
  local results, requests = {}, {}
  ---@type boolean?, string?, string?
  local ok, err, code = true, nil, nil
  for i, command in ipairs(commands) do
    local request
    request, results[i] = self:plan(command, i)
    local is_watch = request and keyword(command) == "WATCH"
    requests[#requests + 1] = request
    if is_watch or i == #commands then -- the node of a WATCH decides where the rest of its transaction goes
      if ok then
        ok, err, code = self:run(requests, results)
      end
      if is_watch and not (ok and results[i].ok) then
        self.watch = false
      end
      requests = {}
    end
  end
  return ok and results or nil, err, code
end

---As for a link.
---@return "multi"|"watch"|nil
function methods:transaction()
  return self.queued and "multi" or self.watch ~= nil and "watch" or nil
end

---As for a link.
function methods:abort_transaction()
  local watch = self.watch
  self.queued, self.watch = nil, nil
  if watch then
    watch:abort_transaction()
  end
end

---Closes all connections.
function methods:close()
  self.closed = true
  for _, link in pairs(self.links) do
    link:close()
  end
end

---@param seed { address: string }  the first node to ask
---@param options table  those of a link
---@param hooks lunode.redis.link_hooks
---@return lunode.redis.cluster
function M.new(seed, options, hooks)
  local self = setmetatable({
    options = options, hooks = hooks, seed = seed.address, home = seed.address, known = { seed.address }, links = {},
    link_count = 0, slots = {}, session = sessions.new(sessions.settings(options)), queued = nil, watch = nil,
    closed = false,
  }, metatable)
  self.session = assert(self:link_to(self.home)).session
  return self
end

return M
