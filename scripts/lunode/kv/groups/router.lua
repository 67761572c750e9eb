-- The routing stage of a shard. Cluster-aware clients are told which node serves their keys. For all others this node
-- forwards commands to the groups that have the keys, over links that they share.
--
--   route ─┬─ an error
--          ├─ this group's log ───────────────────┬─ the reply
--          └─ send ─┬─ a link to another group ───┴─ a refusal: the request is parked
--                   └─ parts, for several groups (kv.groups.across, all_keys, transactions)
--
-- Parked requests are retried until their deadline, after all that their connection has in flight has returned. So a
-- connection's commands for a slot stay in order (kv.groups.order). If a link is lost, reads are retried too, but the
-- outcome of a write that was sent is unknown.
local across = require "lunode.kv.groups.across"
local all_keys = require "lunode.kv.groups.all_keys"
local blocking = require "lunode.kv.path.blocking"
local claims = require "lunode.kv.groups.transactions.claims"
local command = require "lunode.kv.command"
local errors = require "lunode.kv.errors"
local feeding = require "lunode.kv.groups.feeds"
local key_slots = require "lunode.kv.groups.key_slots"
local loop = require "lunode.loop"
local order = require "lunode.kv.groups.order"
local pools = require "lunode.kv.groups.pool"
local pops = require "lunode.kv.groups.pops"
local relays = require "lunode.kv.groups.relay"
local resp = require "lunode.resp"
local routers = require "lunode.kv.path.router"
local sequences = require "lunode.kv.cluster.sequences"
local sessions = require "lunode.kv.path.session"
local slot_of = require("lunode.slot").of
local wakeups = require "lunode.kv.groups.wakeups"
local wire = require "lunode.kv.groups.wire"

local base, single = routers.methods, key_slots.single

local M = {}

local CROSS_SLOT = resp.error "CROSSSLOT Keys in request don't hash to the same slot"
local TO_PLAIN = "CROSSSLOT Keys in request don't hash to the same slot: give their names a {tag} in common, as the "
  .. "prefix {app} does"
local CROSS_SLOT_TO_PLAIN = resp.error(TO_PLAIN)
local CROSS_SLOT_IN_EXEC = resp.error(TO_PLAIN .. ", or start the nodes without --cross-slot no")
local NOT_SERVED = errors.refusal_of(errors.NOT_SERVED)
local OF_TRANSACTIONS = { exec = true, watch = true, watched_exec = true }
local FOR_LEADER = { part_lock = true, part_decide = true, part_commit = true } -- it has the claims and the relay
local UNWATCH = { log_name = "\0unwatch" }

-- Seconds until a command is retried, by the code of its refusal.
local AGAIN = { MOVED = 0, TRYAGAIN = 0.005, CLUSTERDOWN = 0.05 }
local MOST_MOVES = 3 -- in a row without a pause: two nodes may each think that the other one leads
local MOST_BYTES = 64 << 20 -- of commands under way to one node: past it, clients send no more before they have replies

---A request, or a part of one, that is not simply run here.
---@class lunode.kv.group_call : lunode.kv.link_call, lunode.kv.request
---@field slot integer?      of a transaction without keys
---@field group string?      that it is for, whatever its keys
---@field whole lunode.kv.whole?  that it is a part of
---@field address string?    where it was sent away to
---@field asked table<string, boolean>?  the groups that kv.groups.all_keys asks
---@field is_early boolean?  it came before this group knew the store's users
---@field is_in_rounds boolean?  it takes several rounds, and counts as in flight until its end
---@field deadline number
---@field tries integer?
---@field denial lunode.resp.raw?  its user lost a permission while it was blocked in another group

-- The router's state for a connection, while that has unanswered requests.
---@class lunode.kv.route
---@field links table<string, lunode.kv.link>  by which its commands have gone to each group
---@field kind any  of the requests in flight; nil: ordinary ones. A request of another kind waits for them
---@field guarded table<integer, integer>  slot → a request for several slots (kv.groups.order)
---@field stalled table<integer, integer>  slot → the first parked request
---@field in_doubt integer  the last write that may have overtaken a read: its link was lost, or the read was refused
---@field delay number  before the parked requests are retried
---@field timer lunode.timer?

---@class lunode.kv.shard_router: lunode.kv.router
---@field crossing lunode.kv.crossing?  what crosses slots does so as a whole
---@field feeds lunode.kv.feeds  what clients here listen for in other groups
---@field claims lunode.kv.claims
---@field relay lunode.kv.relay
---@field wakeups lunode.kv.wakeups
---@field pool lunode.kv.link_pool
---@field private pauses table<lunode.timer, boolean>   after which something is sent again
---@field closed boolean
local methods = setmetatable({}, { __index = base })
local metatable = { __index = methods, __name = "lunode.kv.shard_router" }

---@param node lunode.kv.node
---@param groups lunode.kv.groups
---@return lunode.kv.shard_router
function M.new(node, groups)
  local self = setmetatable({
    node = node, groups = groups, pool = nil, feeds = nil, crossing = nil, pauses = {}, closed = false,
    is_sharded = true, claims = claims.new(groups), relay = nil, wakeups = nil,
  }, metatable)
  self.feeds, self.relay, self.wakeups = feeding.new(self), relays.new(self), wakeups.new(self)
  self.pool = pools.new(node, function(...)
    self:was_answered(...)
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

local function way_of(self, entry, args)
  return self.crossing and self.crossing:way_of(entry, args) or across.way_of(entry, args)
end

-- A member that does not lead hears of a lock too late to keep a client's commands in order: one may meet it in the
-- log, and the next one not. So where there are locks, it passes them on to its leader as to another group.
local function is_for_leader(self, session, entry)
  return self.crossing and session.conn and not session.redirects and not session.read_mode
    and (entry.write or entry.reads) and not self.groups:leads()
end

local function not_in_transaction(code, entry, about)
  return resp.error(("%s %s applies to %s, but a transaction applies to keys: send it before MULTI, or after EXEC")
    :format(code, entry.name:upper():gsub("|", " "), about))
end

-- Whether a client's command may be logged here now, without overtaking an earlier one that needs a retry.
local function keeps_order(self, session, entry)
  local route = session.order.route
  return session.redirects
    or not (order.could_overtake(self.groups, session) or is_for_leader(self, session, entry) or route and route.kind)
end

-- Whether a command with one key can go straight to this group's log.
local function is_served_here(self, request)
  local session, entry, route = request.session, request.entry, request.order.route
  local position = single[entry]
  return position and self.groups.ownership.served[slot_of(request.args[position])] and not entry.blocks
    and keeps_order(self, session, entry)
    and (session.redirects or not (route and order.follows(route.guarded, request)))
end

---Whether a session's next commands may form a sequence (kv.cluster.sequences), if this group serves their slots.
---@param session lunode.kv.session
---@param entry lunode.kv.entry  the first of them
---@return boolean
function methods:takes_sequence(session, entry)
  if session.is_node then -- it sends the names of the log, which the decoder may know as other commands
    return not (session.fenced or command.has_renamed())
  end
  local route = session.order.route
  return not (route and next(route.guarded)) and keeps_order(self, session, entry)
end

-- These two return whether a request has to be sent; if not, it runs here unless they also return an error.
local function plan_parts(self, request, way)
  if way.prepare then
    way.prepare(request.session, request.args)
  end
  if #request.args % way.step ~= 0 then
    return false, request.entry.wrong_arity -- before it is split
  end
  return not way:is_here(self.groups, request.args) or way:group(self.groups, request.args) ~= nil -- else: no keys
end

local function plan_whole(self, request)
  local session, entry, args = request.session, request.entry, request.args
  local at = key_slots.of(entry, args)
  if session.redirects and not may_wait(self, session, at) then
    local refusal = refusal_of(self, session, entry, args, at)
    return not refusal and at and entry.blocks and request.order.waiting > 1, refusal -- see must_wait
  end
  at = watched_slot(session, entry, at)
  if at == false and self.crossing and pops.TYPES[entry.name] then
    return true
  elseif at == false then
    return false, OF_TRANSACTIONS[entry.name] and not self.crossing and CROSS_SLOT_IN_EXEC or CROSS_SLOT_TO_PLAIN
  end
  local own = at and not session.redirects and OF_TRANSACTIONS[entry.name] and key_slots.of_connection(entry, args)
  if own then
    return false, not_in_transaction("ERR", own, "the connection")
  end
  request.slot, request.wants = at, self.feeds:wants_of(entry, args)
  return request.wants or at and (entry.write or entry.reads or not self.groups.ownership.served[at])
end

---@param request lunode.kv.request
function methods:route(request)
  local session, entry, args = request.session, request.entry, request.args
  if session.is_node then
    local refusal = self:refusal(session, entry, args) or self.node.writes:redirection(request)
      or entry.options.takes_slots and self.claims:refusal(args) or nil
    return self:run_here(request, order.admit(session, entry, args, refusal))
  elseif self.groups.scripts:intercept(request) then
    return
  elseif not request.order or is_served_here(self, request) then
    return base.route(self, request)
  end
  local way = way_of(self, entry, args)
  local is_sent, err = (way and (not session.redirects or way.of_all_clients) and plan_parts or plan_whole)(self,
    request, way)
  if not is_sent then
    return self:run_here(request, err or self.node.writes:redirection(request))
  end
  request.deadline = loop.now() + self.node.writes.patience
  if session.tracking then
    self.node.tracking:sees_elsewhere(session, entry, args)
  end
  if request.wants then
    self.feeds:listen(request, request.wants)
  else
    self:send(request)
  end
end

-- ---------------------------------------------------------------- they go

---@return lunode.kv.route
local function route_of(call)
  call.order.route = call.order.route or { links = {}, guarded = {}, stalled = {}, in_doubt = 0, delay = 0 }
  return call.order.route
end

---A command, or a part of one, runs in this group after all.
---@param call lunode.kv.group_call
function methods:run_locally(call)
  if not call.session.closed then
    self:run_here(call, not call.whole and self.node.writes:redirection(call)
      or call.entry.options.takes_slots and self.claims:refusal(call.args))
  end
end

-- Retries a connection's parked requests, once it has nothing in flight.
local function retry_soon(self, of)
  local route = of.route
  if self.closed or not of.parked[1] or route.timer or of.flying > 0 then
    return
  end
  route.timer = loop.timer(route.delay, function(timer)
    timer:close()
    self.pauses[timer], route.timer, route.delay, route.links, route.stalled = nil, nil, 0, {}, {}
    for _, call in ipairs(of:unpark()) do
      self:send(call)
    end
  end)
  self.pauses[route.timer] = true
end

local function park(self, call, delay)
  self.node.writes.sequences:flush() -- its connection may have an open sequence, which has started already
  local route = route_of(call)
  route.delay, call.place = math.max(route.delay, delay), call.place or 0
  order.mark(route.stalled, call)
  call.order:park(call)
  retry_soon(self, call.order)
end

-- Its group has no node that could be asked, or does not serve its slot for now.
local function wait_for_group(self, call, err)
  if loop.now() >= call.deadline then
    return self:finish(call, resp.encode(err or errors.NOT_SERVED))
  end
  park(self, call, self.groups.parts.count > 0 and AGAIN.TRYAGAIN or AGAIN.CLUSTERDOWN)
end

local function end_round(call)
  if call.is_in_rounds then
    call.is_in_rounds = nil
    call.order:land(1)
  end
end

-- Whether a request of this kind may start, which it then does.
local function takes_turn(call, kind)
  local route = route_of(call)
  if route.kind ~= kind and call.order.flying > 0 then
    return false
  end
  route.kind = kind
  return true
end

---Sends it once more, when a slot that is changing hands may have done so.
---@param call lunode.kv.group_call
function methods:send_soon(call)
  end_round(call)
  park(self, call, AGAIN.TRYAGAIN)
end

-- A command for several groups. One that may take several rounds is in flight alone, or a read with others like it.
local function send_across(self, way, call)
  if not (way.of_all_keys or self.crossing and way.is_by_keys) then
    return across.begin(self, way, call)
  end
  local is_shared = way.is_by_keys and not call.entry.write
  if not takes_turn(call, is_shared and "reads" or call) then
    return park(self, call, 0)
  elseif not self.groups.holders[1] then
    return wait_for_group(self, call)
  end
  call.is_in_rounds = true
  call.order:launch(1)
  if not is_shared then
    call.order:drain()
  end
  if way.of_all_keys then
    all_keys.begin(self, way, call)
  else
    self.crossing:begin(way, call)
  end
end

local function forward(self, call, name, address)
  local route, of = route_of(call), call.order
  local is_relayed = call.entry.name == "publish" and not call.session.conn -- replies on other links wait for it
  local link = call.entry.blocks and self.pool:own(call.session, address)
    or self.pool:shared(address, call.protocol, is_relayed and "relay" or nil)
  if route.links[name] and route.links[name] ~= link and of.flying > 0 then
    return park(self, call, 0) -- another node leads the group: what is on its way to the one before comes first
  end
  route.links[name], call.request = link, wire.encode_request(call)
  of:launch(1)
  link:send(call)
  if link.bytes > MOST_BYTES then
    of:crowd()
  end
end

-- The group that is to run a command with at most one slot. nil: none can for now.
local function group_of(groups, call)
  local at = key_slots.of(call.entry, call.args) or call.slot
  local name = not at and groups.name or groups:route(at) or call.address -- its map may know of no owner yet
  return (not at or name ~= groups.name or groups.ownership.served[at]) and name or nil
end

local function deliver(self, call)
  local groups, entry = self.groups, call.entry
  local way = not call.group and way_of(self, entry, call.args)
  local name = call.group or way and way:group(groups, call.args) or not way and group_of(groups, call)
  local is_here = name == groups.name and (call.group or not is_for_leader(self, call.session, entry))
    and (not FOR_LEADER[entry.name] or groups:leads())
  if way and (not name or not is_here and way.of_transactions and key_slots.of_connection(entry, call.args)) then
    return send_across(self, way, call)
  elseif not takes_turn(call, entry.name == "publish" and "publish" or nil) then -- it announces earlier writes
    return park(self, call, 0)
  end
  local given = call.address
  local address = name and (given or groups:address_of(name))
  call.address = nil
  if is_here then
    self:run_locally(call)
  elseif name == groups.name and not given and groups:leader_of(name) == groups:driver().id then
    wait_for_group(self, call, errors.DOWN) -- this member no longer leads, and knows of no successor
  elseif address then
    forward(self, call, name, address)
  else
    wait_for_group(self, call)
  end
end

local function must_wait(self, call, route)
  local of = call.order
  return of.parked[1] or order.could_overtake(self.groups, call.session)
    or order.follows(route.guarded, call) or call.entry.blocks and of.waiting > 1
end

---Starts a request, or retries it.
---@param call lunode.kv.group_call
function methods:send(call)
  local route = route_of(call)
  local denial = call.entry.blocks and call.session.user and self.node.acl:refusal(call.session, call.entry, call.args)
  if denial then -- its user has changed since it was authorized
    return self:finish(call, resp.encode(denial))
  elseif call.entry.blocks and call.session.closed then -- nothing would end its wait in the other group
    return self:finish(call, "")
  elseif self.groups:is_new() then
    call.is_early = true
    return wait_for_group(self, call)
  elseif call.is_early and call.session.closed then -- it may have been turned out: kv.groups.common
    return
  elseif not call.entry.write and call.number < route.in_doubt then -- it might see that later write
    return self:finish(call, resp.encode(errors.UNREACHABLE))
  elseif must_wait(self, call, route) then
    return park(self, call, 0)
  elseif not call.whole and key_slots.of(call.entry, call.args) == false then
    if call.entry.blocks then
      return self.crossing.pops:begin(call)
    end
    order.mark(route.guarded, call)
  end
  deliver(self, call)
end

-- ---------------------------------------------------------------- their replies come

local function finish(self, call, bytes)
  end_round(call)
  if call.whole then
    call.whole:add(call.place, bytes)
  else
    call.order:complete(call.number, bytes, 1)
  end
  retry_soon(self, call.order)
end

---@param call lunode.kv.group_call
---@param bytes string
function methods:finish(call, bytes)
  if call.is_in_rounds and call.session.tracking then
    return self.feeds:await_invalidations(call, nil, function()
      finish(self, call, bytes)
    end)
  end
  finish(self, call, bytes)
end

-- Returns the delay after which a refused command is retried, or nil if the refusal is its reply.
local function delay_of(self, call, refusal)
  local delay, at = AGAIN[refusal.code], refusal.slot
  call.deadline = call.deadline or loop.now() + self.node.writes.patience
  if not delay or loop.now() >= call.deadline then
    return nil
  elseif refusal.address then
    call.address = refusal.address
    -- A member that only points to its leader may name any slot.
    self.groups:leads_at(refusal.address, key_slots.visit(call.entry, call.args, function(own)
      return own == at and own
    end) or nil)
  end
  call.tries = (call.tries or 0) + 1
  return call.tries > MOST_MOVES and math.max(delay, AGAIN.CLUSTERDOWN) or delay
end

local function conclude(self, call, bytes, refusal)
  local delay, route = refusal and delay_of(self, call, refusal), call.order.route
  if not refusal and route and order.follows(route.stalled, call) then
    if call.entry.write then -- it has overtaken a refused read
      route.in_doubt = math.max(route.in_doubt, call.number)
    else
      call.deadline, delay = call.deadline or loop.now() + self.node.writes.patience, 0
    end
  end
  if delay then
    park(self, call, delay)
  else
    self:finish(call, bytes)
  end
end

-- Whether a refusal by this group concerns a slot, so that a retry may help. Cluster-aware clients follow MOVED.
local function is_of_slot(call, refusal)
  return (refusal.code == "TRYAGAIN" or not call.session.redirects and (refusal.address or refusal == NOT_SERVED))
    and key_slots.of(call.entry, call.args) ~= nil
end

local function settle(self, call, bytes, refusal)
  call.order:land(1)
  if not call.session.is_node then
    return conclude(self, call, bytes, refusal and (call.whole or is_of_slot(call, refusal)) and refusal or nil)
  elseif refusal and AGAIN[refusal.code] then
    order.fence(call.session, call.entry, call.args)
  end
  self:finish(call, (call.entry.write or call.entry.reads) and not refusal and wire.encode_result(bytes) or bytes)
end

---A request has returned from this group's log.
---@param call lunode.kv.group_call
---@param bytes string
---@param count integer
---@param refusal lunode.kv.refusal?
function methods:settle(call, bytes, count, refusal)
  if call.payload and not (refusal or self.relay.last or call.order.parked[1]) then
    return base.settle(self, call, bytes, count)
  elseif call.payload then -- each of these commands may need a retry, or may have to wait
    local position = 1
    for _ = 1, count do
      local reply, after = resp.split(bytes, position)
      position = after --[[@as integer]]
      self:settle(sequences.detach(call), assert(reply), 1, refusal)
    end
    return
  elseif self.relay.last and call.entry.write and call.entry.name ~= "publish" and not refusal then
    return self.relay:await(function()
      settle(self, call, bytes)
    end)
  end
  settle(self, call, bytes, refusal)
end

---A request has returned from a link.
---@param call lunode.kv.group_call
---@param message string
---@param link lunode.kv.link
function methods:was_answered(call, message, link)
  if not call.session then
    return call.on_done and call.on_done(message) -- no client waits for it
  end
  local bytes, refusal, rest = wire.decode_reply(message)
  if call.session.tracking and not (refusal or call.denial) then
    return self.feeds:await_invalidations(call, link.address, function()
      call.order:land(1)
      conclude(self, call, bytes)
    end)
  end
  call.order:land(1)
  if call.denial and bytes:find "^%-UNBLOCKED" then
    return self:finish(call, resp.encode(call.denial))
  elseif rest then
    call.address, call.args = refusal.address, rest
    call.deadline, call.tries = loop.now() + self.node.writes.patience, 0
    return park(self, call, 0)
  elseif refusal and AGAIN[refusal.code] then
    order.resume(self.groups, link)
  end
  conclude(self, call, bytes, refusal)
end

---@param call lunode.kv.group_call
---@param was_sent boolean
---@param address string
function methods:was_lost(call, was_sent, address)
  self.groups:is_gone(address)
  if not call.session then
    return call.on_done and call.on_done(resp.encode(errors.UNREACHABLE))
  end
  call.order:land(1)
  if was_sent and call.entry.write then
    route_of(call).in_doubt = call.number
    return self:finish(call, resp.encode(errors.UNKNOWN))
  end
  conclude(self, call, resp.encode(errors.UNREACHABLE), errors.refusal_of(errors.UNREACHABLE))
end

-- ---------------------------------------------------------------- what other modules ask

---The waiting of a client for elements ends. If its keys have left, it continues there for the rest of its time.
---@param waiter lunode.kv.blocking_waiter
---@param refusal lunode.kv.refusal?  that it ends with
---@return boolean taken
function methods:waits_on(waiter, refusal)
  local session, address = waiter.session, refusal and refusal.address
  if not address and refusal ~= NOT_SERVED or session.redirects and not session.is_node then
    return false
  end
  local args = blocking.rest(waiter)
  if session.is_node then
    session:write(resp.encode(resp.push(blocking.join({ "moved", address or "" }, args)), 3))
    session.order:release()
    return true
  end
  local call = session.order:add(waiter.entry, args, 1) -- session.quiet is still that of its command
  call.address, call.deadline = address, loop.now() + self.node.writes.patience
  session.order:drain(true)
  self:send(call)
  return true
end

---Ends the waiting of a client that is blocked in another group.
---@param session lunode.kv.session
---@param how "TIMEOUT"|"ERROR"
---@return boolean? done
function methods.unblock(_, session, how)
  if session:waits_elsewhere() then
    session.own_link:say(resp.command(sessions.UNBLOCK, how))
    return true
  end
end

---A session has ended.
---@param session lunode.kv.session
function methods.forget(_, session)
  if session.own_link then
    session.own_link:abort()
  end
end

---Whether other nodes have yet to answer.
---@return boolean
function methods:is_waiting()
  return self.pool:count_waiting() > 0
end

---A transaction or a script that this group runs has published something: its leader tells the other groups.
---@param channel string
---@param message string
function methods:publish(channel, message)
  self.relay:publish(channel, message)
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
  local way = across.way_of(entry, args)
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
    self.crossing:unwatch(id, self.crossing.take_watched(session))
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
  self.relay:tick()
  self.wakeups:tick()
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
