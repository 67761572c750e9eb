-- Passes releases between the members of a cluster, because a log has only their names. A service needs this only for a
-- process that starts: its log has the whole release.
--
--   "release" generation name [bytes previous [false replaced]]                     `replaced`: the bytes of `previous`
--   "release" generation name false previous outline                     over a link that is not authenticated

local auth = require "lunode.raft.links.auth"
local collections = require "lunode.util.collections"
local loop = require "lunode.loop"
local outlines = require "lunode.release.outline"
local releases = require "lunode.release"
local startup = require "lunode.runtime.deploy.startup"
local stores = require "lunode.release.store"
local task = require "lunode.task"

local M = {}

local RESEND, RESEND_OUTLINE = 10, 2 -- seconds before a member is sent the same release again
local ASK_PAUSE = 1 -- seconds before a discovered member asks another one for its release
local MAX_PAIR = 15 << 20 -- bytes of two releases in one message, which has at most 16 MiB

local is_newer = stores.is_newer

---@class lunode.node.release_exchange
---@field package member lunode.node.release_member
---@field peers lunode.node.peer_channel
---@field announced table<string, string>  by id, the name of the release that a member has last announced
---@field package sent table<string, { generation: integer, at: number }>  by id
---@field package ahead table<string, lunode.raft.release>?  by id, the newer releases of discovered members
---@field package asked_at number
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.release_exchange" }

---@return boolean
function methods:passes_bytes()
  local member = self.member
  return not member.deployer.logged and self.peers.is_open() and auth.is_authenticated(member.settings.cluster)
end

function methods:announce()
  local store = self.member.store
  if self.member.log or self:passes_bytes() then
    for _, id in ipairs(self.peers.connected()) do
      self.peers.tell(id, store.generation, store.name)
    end
  end
end

---Has a member send its release, if that is newer.
---@param id string
function methods:ask(id)
  if not self.ahead or loop.now() >= self.asked_at + ASK_PAUSE then -- a new member would get a copy from each
    self.asked_at = loop.now()
    self.peers.tell(id, self.member.store.generation, self.member.store.name)
  end
end

---The newest release that a discovered member will send to this one. Without a log, nothing else tells of it.
---@return lunode.raft.release?
function methods:awaited()
  local ahead, newest = self.ahead, nil
  if ahead and next(ahead) and self:passes_bytes() then
    for _, id in ipairs(self.peers.connected()) do
      newest = stores.newest(newest, ahead[id])
    end
  end
  return newest
end

-- A custom machine runs the release only where its log names it.
local function receive_for_machine(member, record, bytes)
  local release = is_newer(record, member.store) and bytes ~= "" and releases.decode(bytes)
  if release then
    member.succession.offers:receive(release)
  end
end

local function receive(member, record, bytes, replaced)
  if member.succession then
    return receive_for_machine(member, record, bytes)
  end
  local log = member.log
  local is_reloading = member.staged and not member.staged.bytes -- which would switch back; the sender tries again
  local is_replaced = log and is_newer(log:committed(), record)
  if is_reloading or is_replaced or not is_newer(record, member.store) then
    return nil
  end
  local release, err
  if record.name ~= releases.FILES then
    release, err = releases.decode(bytes)
  end
  if not err and log and is_newer(record, log:latest()) and member:running() ~= record.name then
    err = member:switch(release) -- first, because no deploy may have checked it here, and the old code can still serve
  end
  local earlier = type(replaced) == "string" and releases.decode(replaced) or nil
  return err or member:commit(release, record, earlier)
end

-- The sender is not trusted, so the log must name the release, and its contents come from this member's own files.
local function receive_outline(member, record, outline)
  local logged = member.succession and member.succession:awaited() or member.log and member.log:committed()
  if not (logged and logged.name == record.name and is_newer(logged, member.store)) then
    return nil
  end
  local scripts = member.settings.load or { member.deployer.script }
  local bytes = #scripts == 1 and outlines.fill(outline, scripts[1], logged.name)
  if bytes then
    return receive(member, collections.merge({ previous = record.previous }, logged), bytes)
  end
end

-- Discovered members come and go, so a rollback would soon find none that has run the previous release.
local function replaced_bytes(self, size)
  local store = self.member.store
  local replaced = self.ahead and stores.find(store, store.previous)
  if replaced and size + #replaced.bytes <= MAX_PAIR then
    return replaced.bytes
  end
  return false
end

local function send(self, to)
  local own, last = self.member.store, self.sent[to]
  local pause = self:passes_bytes() and RESEND or RESEND_OUTLINE
  if last and last.generation == own.generation and loop.now() <= last.at + pause then
    return
  end
  self.sent[to] = { generation = own.generation, at = loop.now() }
  if self:passes_bytes() then
    local bytes = own.current and own.current.bytes or ""
    self.peers.tell(to, own.generation, own.name, bytes, own.previous or false, false, replaced_bytes(self, #bytes))
  elseif own.current and self.member.node.runtime.driver then
    self.peers.tell(to, own.generation, own.name, false, own.previous or false, outlines.of(own.current))
  end
end

-- A new member is ready once it has heard from its peers, so they cannot wait for their next announcement.
local function on_discovered(self, id, is_connected)
  local store = self.member.store
  if not is_connected then
    self.announced[id], self.sent[id], self.ahead[id] = nil, nil, nil
  elseif store.generation > 0 and self:passes_bytes() then
    self.peers.tell(id, store.generation, store.name)
  end
end

local function on_message(self, from, generation, name, bytes, previous, outline, replaced)
  local member = self.member
  if member.deployer.logged or math.type(generation) ~= "integer" or type(name) ~= "string" then
    return
  end
  self.announced[from] = name
  local own, theirs = member.store, { generation = generation, name = name }
  theirs.previous = type(previous) == "string" and previous or nil
  if self.ahead then
    self.ahead[from] = is_newer(theirs, own) and theirs or nil
  end
  if type(outline) == "string" then
    task.spawn(member.in_background, member, receive_outline, theirs, outline)
  elseif bytes then
    if self:passes_bytes() then
      task.spawn(member.in_background, member, receive, theirs, bytes, replaced)
    end
  elseif is_newer(theirs, own) then
    self:ask(from)
  elseif is_newer(own, theirs) then
    send(self, from)
  end
end

---@param member lunode.node.release_member
---@return lunode.node.release_exchange
function M.open(member)
  local runtime = member.node.runtime
  local self = setmetatable({ member = member, announced = {}, sent = {}, asked_at = -math.huge }, metatable)
  self.peers = runtime:channel("release", function(...) on_message(self, ...) end)
  local discovery = runtime:discovery()
  if discovery then
    self.ahead = {}
    function discovery.on_change(id, is_connected)
      on_discovered(self, id, is_connected)
    end
  end
  if runtime.driver then
    runtime.driver:answer_guests(function(question)
      return startup.answer(member.deployer, member.store, member.settings.cluster, question)
    end)
  end
  return self
end

return M
