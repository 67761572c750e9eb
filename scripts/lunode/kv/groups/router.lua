-- Where a client's command goes, on a node of one of many groups. Clients that know Redis Cluster are told who serves
-- their keys. For all others this node passes commands on to the groups that have the keys, by connections that they
-- share, and gives the replies in the order of the commands (kv.groups.places).
--
--   meet ─┬─ it runs here
--         ├─ a refusal
--         └─ a call: send ─┬─ to another group ─ its reply
--                          ├─ here, as a part of a command for several groups (kv.groups.across)
--                          └─ it was refused, and not done: its slot has moved, or nobody leads there for now
--
-- What was refused is sent again, until `deadline`. Before that, all that the session has under way comes back, and
-- what it sends meanwhile waits: so its commands for a slot stay in their order (kv.groups.order). The same becomes of
-- commands that only read when a connection is lost; of one that writes it is not known then whether it was done.
local across = require "lunode.kv.groups.across"
local all_keys = require "lunode.kv.groups.all_keys"
local blocking = require "lunode.kv.path.blocking"
local errands = require "lunode.kv.groups.errands"
local feeding = require "lunode.kv.groups.feeds"
local key_slots = require "lunode.kv.groups.key_slots"
local loop = require "lunode.loop"
local order = require "lunode.kv.groups.order"
local places_of = require("lunode.kv.groups.places").of
local pools = require "lunode.kv.groups.pool"
local proposals = require "lunode.kv.cluster.proposals"
local resp = require "lunode.resp"
local sessions = require "lunode.kv.path.session"
local slot_of = require("lunode.slot").of

local single = key_slots.single

local M = {}

local CROSS_SLOT = resp.error "CROSSSLOT Keys in request don't hash to the same slot"
local TO_PLAIN = "CROSSSLOT Keys in request don't hash to the same slot: give their names a {tag} in common, as the "
  .. "prefix {app} does"
local CROSS_SLOT_TO_PLAIN = resp.error(TO_PLAIN)
local CROSS_SLOT_IN_EXEC = resp.error(TO_PLAIN .. ", or start all nodes with --cross-slot yes")
local NOT_SERVED = resp.encode(resp.error "CLUSTERDOWN Hash slot not served")
local DOWN, UNKNOWN = resp.encode(proposals.DOWN), resp.encode(proposals.UNKNOWN)
local OF_TRANSACTIONS = { exec = true, watch = true, watched_exec = true }
local UNWATCH = { log_name = "\0unwatch" }
local MINUS, PUSH = ("-"):byte(), (">"):byte()

-- After these a command was not done. Seconds until it is sent again.
local AGAIN = { MOVED = 0, TRYAGAIN = 0.005, CLUSTERDOWN = 0.05 }
local MOST_MOVES = 3 -- in a row without a pause: two nodes may each think that the other one leads
local MOST_BYTES = 64 << 20 -- of commands under way to one node: past it, clients send no more before they have replies
local MOST_WORDS = 1000 -- that a function is given

---A command, or a part of one, that is not simply run here.
---@class lunode.kv.group_call : lunode.kv.link_call
---@field session lunode.kv.session
---@field entry lunode.kv.entry
---@field args string[]
---@field number integer     of the command in its session
---@field slot integer?      of a transaction without keys
---@field group string?      that it is for, whatever its keys
---@field whole lunode.kv.whole?  that it is a part of
---@field place integer      in that
---@field address string?    where it was sent away to
---@field asked table<string, boolean>?  the groups that kv.groups.all_keys asks
---@field is_early boolean?  it came before this group knew the store's users
---@field deadline number
---@field tries integer
---@field delay number       before it is sent again

---@class lunode.kv.router
---@field crossing lunode.kv.crossing?  what crosses slots does so as a whole
---@field feeds lunode.kv.feeds  what clients here listen for in other groups
---@field pool lunode.kv.link_pool
---@field private pauses table<lunode.timer, boolean>   after which something is sent again
---@field private closed boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.router" }

---@param node lunode.kv.node
---@param groups lunode.kv.groups
---@return lunode.kv.router
function M.new(node, groups)
  local self = setmetatable({
    node = node, groups = groups, pool = nil, feeds = nil, crossing = nil, pauses = {}, closed = false,
  }, metatable)
  self.feeds = feeding.new(self)
  self.pool = pools.new(node, function(call, bytes, link)
    if bytes:byte() == MINUS and call.session and AGAIN[bytes:match "%u+"] then
      order.resume(groups, link)
    end
    self:was_answered(call, bytes)
  end, function(...)
    self:was_lost(...)
  end)
  return self
end

-- ---------------------------------------------------------------- commands come

-- WATCH and the transaction behind it are about one slot. Its slot, where it can run.
local function watched_slot(session, entry, at)
  if entry.name == "watch" then
    if session.watched_slot and at ~= session.watched_slot then
      return false
    end
    session.watched_slot = at
  elseif entry.name == "watched_exec" then
    local watched = session.watched_slot
    session.watched_slot = nil
    return (at == nil or at == watched) and watched
  end
  return at
end

-- A transaction has locked a slot: clients wait for that here, nodes ask again.
local function may_wait(self, session, at)
  return at and not session.is_node and not self.groups.ownership.served[at]
    and self.groups.ownership:state(at) == "here"
end

-- For one who is told where its keys are: why its command cannot run here.
local function refusal_of(self, session, entry, args, at)
  if at == false then
    return not session.is_node and CROSS_SLOT or self.groups:refusal(entry, args)
  end
  local is_elsewhere = at and not self.groups.ownership.served[at] and not may_wait(self, session, at)
  return is_elsewhere and self.groups:moved(at) or nil
end

---Why a command that has come cannot run on this group; nil: it can.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.resp.raw?
function methods:refusal(session, entry, args)
  return refusal_of(self, session, entry, args, key_slots.of(entry, args))
end

local function way_of(self, entry)
  return self.crossing and self.crossing:way_of(entry) or across.way_of(entry)
end

-- A member that does not lead hears of a lock too late to keep a client's commands in order: one may meet it in the
-- log, and the next one not. So where there are locks, it passes them on to its leader as to another group.
local function is_for_leader(self, session, entry)
  return session.conn and not session.redirects and not session.read_mode
    and (entry.write or entry.reads) and not self.groups:leads()
end

local function not_in_transaction(code, entry, about)
  return resp.error(("%s %s is about %s, and a transaction is about keys: send it before MULTI, or after EXEC")
    :format(code, entry.name:upper():gsub("|", " "), about))
end

---A command has come.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return boolean taken  its reply comes from elsewhere
---@return lunode.resp.raw? refusal
function methods:meet(session, entry, args)
  if not session.conn then
    return false
  elseif session.is_node then
    local refusal = self:refusal(session, entry, args) or self.node.writes.standing:redirection(session, entry, args)
    return false, order.admit(session, entry, args, refusal)
  end
  local served, position = self.groups.ownership.served, single[entry]
  local is_in_order = session.redirects
    or not (order.could_overtake(self.groups, session) or self.crossing and is_for_leader(self, session, entry))
  if is_in_order and position and served[slot_of(args[position])] and not entry.blocks then
    return false -- as most are
  end
  local way, at, wants = way_of(self, entry), nil, nil
  if way and (not session.redirects or way.of_all_clients) then
    if way.prepare then
      way.prepare(session, args)
    end
    if #args % way.step ~= 0 then
      return false, entry.wrong_arity -- before it is split
    elseif way:is_here(self.groups, args) and (is_in_order or not way:group(self.groups, args)) then
      return false
    end
  else
    at = key_slots.of(entry, args)
    if session.redirects and not may_wait(self, session, at) then
      return false, refusal_of(self, session, entry, args, at)
    end
    at = watched_slot(session, entry, at)
    wants = self.feeds:wants_of(entry, args)
    if at == false then
      return false, OF_TRANSACTIONS[entry.name] and not self.crossing and CROSS_SLOT_IN_EXEC or CROSS_SLOT_TO_PLAIN
    end
    local own = at and not session.redirects and OF_TRANSACTIONS[entry.name] and key_slots.of_connection(entry, args)
    if own then
      return false, not_in_transaction("ERR", own, "the connection")
    elseif (at == nil or served[at] and is_in_order) and not (wants or entry.blocks and session.places) then
      if entry.name == "hello" and session.waiting > 0 then
        session:postpone_next() -- what follows gets its replies in another protocol
      end
      return false
    end
  end
  session:wait()
  places_of(session):send_away(session.asked)
  session.command = entry
  local call = {
    session = session, entry = entry, args = args, number = session.asked, slot = at, group = nil, whole = nil,
    place = 0, address = nil, deadline = loop.now() + self.node.writes.patience, tries = 0, delay = 0,
  }
  if session.tracking then
    self.node.tracking:sees_elsewhere(session, entry, args)
  end
  if wants then
    self.feeds:listen(call, wants)
  else
    self:send(call)
  end
  return true
end

-- ---------------------------------------------------------------- they go

local function request_of(entry, args)
  if #args <= MOST_WORDS then
    return resp.command(entry.log_name, table.unpack(args))
  end
  local pieces = { ("*%d\r\n"):format(#args + 1), resp.encode(entry.log_name) }
  for i, word in ipairs(args) do
    pieces[i + 2] = resp.encode(word)
  end
  return table.concat(pieces)
end

---A command, or a part of one, runs here. A part has no reply of its own: somebody stands for the session.
---@param call lunode.kv.group_call
function methods:run_here(call)
  local session, writes = call.session, self.node.writes
  local places = session.places
  if session.closed then
    return
  elseif not call.whole then
    places:take_back(call)
    return writes:take(session, call.entry, call.args)
  end
  places.flying = places.flying + 1
  local proxy = sessions.without_connection(self.node, {
    id = session.id, name = session.name, protocol = session.protocol, proposal = session.proposal, redirects = false,
    answer = function(_, bytes)
      self:was_answered(call, bytes)
    end,
  })
  writes:take(proxy, call.entry, call.args)
  session.proposal = proxy.proposal
end

-- Sends it once all that its session has under way is back.
local function hold_back(self, places, call)
  places.refused[#places.refused + 1] = call
  if call.session.conn then
    call.session:postpone_next()
  end
  self:go_on(places)
end

-- Its group has no node that could be asked, or does not serve its slot for now.
local function wait_for_group(self, places, call)
  if loop.now() >= call.deadline then
    return self:finish(call, NOT_SERVED)
  end
  call.delay = self.groups.parts.count > 0 and AGAIN.TRYAGAIN or AGAIN.CLUSTERDOWN
  hold_back(self, places, call)
end

---Sends it once more, when a slot that is changing hands may have done so.
---@param call lunode.kv.group_call
function methods:send_soon(call)
  call.delay, call.session.places.alone = AGAIN.TRYAGAIN, nil
  hold_back(self, call.session.places, call)
end

-- A command for several groups. What may take several rounds waits until nothing else of its session is under way.
local function send_across(self, way, call)
  local places = call.session.places
  if not (way.of_all_keys or self.crossing and way.is_by_keys) then
    return across.begin(self, way, call)
  elseif not places:is_quiet() then
    return hold_back(self, places, call)
  elseif not self.groups.holders[1] then
    return wait_for_group(self, places, call)
  end
  places.alone = call
  call.session:postpone_next()
  if way.of_all_keys then
    all_keys.begin(self, way, call)
  else
    self.crossing:begin(way, call)
  end
end

---@param call lunode.kv.group_call
function methods:send(call)
  local session, entry, groups = call.session, call.entry, self.groups
  local places, name, is_served = session.places, call.group, true
  if groups:is_new() then
    call.is_early = true
    return wait_for_group(self, places, call)
  elseif call.is_early and session.closed then -- it may have been turned out: kv.groups.common
    return
  elseif places.refused[1] or places.alone or order.could_overtake(groups, session) then
    return hold_back(self, places, call)
  end
  local way = not name and way_of(self, entry)
  if way then
    name = way:group(groups, call.args)
    if not name or way.of_transactions and key_slots.of_connection(entry, call.args) then
      return send_across(self, way, call)
    end
  elseif not name then
    local at = key_slots.of(entry, call.args) or call.slot
    name = not at and groups.name or groups:route(at) or call.address -- its map may know of no owner yet
    is_served = not at or name ~= groups.name or groups.ownership.served[at]
  end
  local address = call.address or name and groups:address_of(name)
  call.address = nil
  if not address or not is_served then
    return wait_for_group(self, places, call)
  elseif entry.blocks and session.waiting > 1 then
    return hold_back(self, places, call)
  elseif name == groups.name and (call.group or not self.crossing or not is_for_leader(self, session, entry)) then
    return self:run_here(call)
  end
  local link = entry.blocks and self.pool:own(session, address) or self.pool:shared(address, session.protocol)
  if places.links[name] ~= link and places.links[name] and places.flying > 0 then
    return hold_back(self, places, call) -- another node leads it: what is on its way to the one before comes first
  end
  places.links[name], places.flying = link, places.flying + 1
  call.request = request_of(entry, call.args)
  link:send(call)
  if link.bytes > MOST_BYTES then
    session:crowd()
  end
end

---Sends again what was refused, where nothing else of the session is under way.
---@param places lunode.kv.places
function methods:go_on(places)
  if self.closed or not places.refused[1] or places.timer or not places:is_quiet() then
    return
  end
  local delay = 0
  for _, call in ipairs(places.refused) do
    delay = math.max(delay, call.delay)
  end
  places.timer = loop.timer(delay, function(timer)
    timer:close()
    self.pauses[timer] = nil
    local refused = places.refused
    places.timer, places.refused, places.links = nil, {}, {}
    table.sort(refused, function(a, b)
      return a.number < b.number or a.number == b.number and a.place < b.place
    end)
    for _, call in ipairs(refused) do
      self:send(call)
    end
  end)
  self.pauses[places.timer] = true
end

-- ---------------------------------------------------------------- their replies come

---@param call lunode.kv.group_call
---@param bytes string
function methods:finish(call, bytes)
  local session = call.session
  local places = session.places
  if call.whole then
    call.whole:add(call.place, bytes)
    return self:go_on(places)
  end
  places:fill(call.number, bytes)
  if session.postponed and session:is_answered() then
    self.node.blocking:release(session)
  end
end

-- A script has used a key that it was not given, and that is elsewhere.
local function is_of_script(call, at)
  return call.entry.lasts and math.tointeger(at) ~= key_slots.of(call.entry, call.args)
end

-- Whether a reply says that a command was not done, and will be elsewhere or later.
local function is_to_be_sent_again(self, call, bytes)
  local kind, at, address = bytes:match "^%-(%u+) ?(%d*) ?([^ \r]*)"
  local delay = AGAIN[kind]
  if not delay or loop.now() >= call.deadline or kind == "MOVED" and is_of_script(call, at) then
    return false
  end
  call.tries = call.tries + 1
  call.delay = call.tries > MOST_MOVES and math.max(delay, AGAIN.CLUSTERDOWN) or delay
  if kind == "MOVED" then
    call.address = address
    -- A member that only points to its leader may name any slot.
    self.groups:leads_at(address, key_slots.visit(call.entry, call.args, function(own)
      return own == math.tointeger(at) and own
    end) or nil)
  end
  return true
end

-- The keys that its client waits for have left, and the node there says how it goes on: > "moved" address argument…
local function waits_elsewhere(self, call, bytes)
  local what = resp.decode(bytes)
  call.address, call.args = what[2] ~= "" and what[2] or nil, table.move(what, 3, #what, 1, {})
  call.deadline, call.tries, call.delay = loop.now() + self.node.writes.patience, 0, 0
end

---@param call lunode.kv.group_call
---@param bytes string
function methods:was_answered(call, bytes)
  if not call.session then
    return -- nobody waits for it
  end
  local places = call.session.places
  places.flying = places.flying - 1
  local first = bytes:byte()
  if first == PUSH then
    waits_elsewhere(self, call, bytes)
    hold_back(self, places, call)
  elseif first == MINUS and is_to_be_sent_again(self, call, bytes) then
    hold_back(self, places, call)
  else
    self:finish(call, bytes)
  end
end

---@param call lunode.kv.group_call
---@param was_sent boolean
---@param address string
function methods:was_lost(call, was_sent, address)
  self.groups:is_gone(address)
  if not call.session then
    return
  end
  local places, entry = call.session.places, call.entry
  places.flying = places.flying - 1
  if was_sent and entry.write then
    return self:finish(call, UNKNOWN)
  elseif loop.now() >= call.deadline then
    return self:finish(call, DOWN)
  end
  call.delay = AGAIN.CLUSTERDOWN
  hold_back(self, places, call)
end

---A command that has run here has this reply.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@param bytes string
---@return boolean taken  its slot has gone meanwhile: the reply comes from elsewhere
function methods:follows(session, entry, args, bytes)
  if session.is_node and AGAIN[bytes:match "^%-(%u+)"] then
    order.fence(session, entry, args)
  end
  local is_told = session.redirects and (session.is_node or not bytes:find "^%-TRYAGAIN ")
  if bytes:byte() ~= MINUS or is_told or not session.conn or entry.name == "?" then
    return false
  end
  local has_gone = bytes:find "^%-MOVED " or bytes:find "^%-TRYAGAIN " or bytes == NOT_SERVED
  if not has_gone or key_slots.of(entry, args) == nil then
    return false
  end
  local places = places_of(session)
  local number = places:next_own()
  local call = places.returned[number] or {
    session = session, entry = entry, args = args, number = number, group = nil, whole = nil, place = 0, address = nil,
    deadline = loop.now() + self.node.writes.patience, tries = 0, delay = 0,
  }
  if not is_to_be_sent_again(self, call, bytes) then
    return false
  end
  places:send_away(number)
  hold_back(self, places, call)
  return true
end

---The waiting of a client for elements ends with this reply. Where its keys have left it goes on there, for the rest of
---its time.
---@param waiter lunode.kv.blocking_waiter
---@param bytes string
---@return boolean taken
function methods:waits_on(waiter, bytes)
  local session, address = waiter.session, bytes:match "^%-MOVED %d+ ([^ \r]+)"
  if not address and bytes ~= NOT_SERVED or session.redirects and not session.is_node then
    return false
  end
  local args = blocking.rest(waiter)
  if session.is_node then
    session:write(resp.encode(resp.push(blocking.join({ "moved", address or "" }, args)), 3))
    self.node.blocking:release(session)
    return true
  end
  session.quiet = waiter.quiet
  session:wait()
  places_of(session):send_away(session.asked)
  self:send {
    session = session, entry = waiter.entry, args = args, number = session.asked, group = nil, whole = nil, place = 0,
    address = address, deadline = loop.now() + self.node.writes.patience, tries = 0, delay = 0,
  }
  return true
end

---A transaction or a script that this group runs has published something: its leader tells the other groups.
---@param channel string
---@param message string
function methods:publish(channel, message)
  for _, name in ipairs(self.groups:leads() and not self.groups:is_new() and self.groups:names() or {}) do
    if name ~= self.groups.name then
      errands.send(self, name, "publish", { channel, message }, function() end)
    end
  end
end

---Why a command cannot be a part of a transaction; nil: it can.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.resp.raw?
function methods:refusal_in_transaction(session, entry, args)
  if session.redirects then
    return self:refusal(session, entry, args)
  end
  local way = across.way_of(entry)
  if way and not way.is_by_keys and entry.name ~= "publish" then
    return not_in_transaction("CROSSSLOT", entry, "all groups")
  end
  return self.crossing and self.crossing:refusal(entry, args)
end

---A session watches nothing any more.
---@param session lunode.kv.session
---@param id string
---@return boolean taken  that was in another group
function methods:unwatch(session, id)
  if session.watched_keys then
    self.crossing:unwatch(id, session.watched_keys)
    session.watched_keys = nil
    return true
  end
  local at = session.watched_slot
  session.watched_slot = nil
  if not at or self.groups.ownership.served[at] then
    return false
  end
  local address = self.groups:address_of(self.groups:route(at))
  if address then -- else it is forgotten with time
    local request = resp.command(UNWATCH.log_name, id)
    self.pool:shared(address, 2):send { session = nil, entry = UNWATCH, request = request }
  end
  return true
end

-- ---------------------------------------------------------------- the node

---To be called several times in an election timeout.
---@param seconds number  since the last time
function methods:tick(seconds)
  self.feeds:tick()
  if self.crossing then
    self.crossing:tick()
  end
  self.pool:tick(seconds)
end

---The node ends.
function methods:close()
  self.closed = true
  for timer in pairs(self.pauses) do -- in any order
    timer:close()
  end
  self.feeds:close()
  if self.crossing then
    self.crossing:close()
  end
  self.pool:close()
end

return M
