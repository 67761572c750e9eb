-- Cluster membership with SWIM over UDP (Das, Gupta, Motivala, 2002). In each period a node probes one member, asks
-- others to probe it if it does not answer, and only then suspects it. Updates are piggybacked on the probes.
--
--   lunode run examples/gossip.lua 127.0.0.1:7001                     the first node
--   lunode run examples/gossip.lua 127.0.0.1:7002 127.0.0.1:7001      each further node, with any member as its seed
--
-- Prints "alive|suspect|dead ADDRESS INCARNATION" when its view of a member changes. A datagram is the MessagePack
-- array { kind, sequence, updates, target }. Datagrams are not authenticated: use this on a trusted network only.
local loop, msgpack = require "lunode.loop", require "lunode.msgpack"
local task, udp = require "lunode.task", require "lunode.udp"

local PERIOD, FORGET = 0.2, 600 -- seconds between probes; seconds until a dead member is forgotten
local HELPERS, MAX_UPDATES, MAX_MEMBERS, SYNC_EVERY = 3, 8, 1000, 10
local RANK = { alive = 1, suspect = 2, dead = 3 }

local socket, me
local members, count = {}, 0 -- by address, this node included: { address, state, incarnation, sent =, timer = }
local acks, sequence = {}, 0 -- by sequence number: the event that an ack resolves

-- How many times an update is sent, and for how many periods a suspect may refute.
local function rounds() return 3 * math.ceil(math.log(count + 1, 2)) end

local function shuffled(wanted)
  local list = {}
  for _, member in pairs(members) do
    if wanted(member) then table.insert(list, loop.random(1, #list + 1), member) end
  end
  return list
end

-- A higher incarnation wins; at the same incarnation, the worse state does. Only a member raises its own incarnation.
local function apply(address, state, incarnation)
  local old = members[address]
  if old and (incarnation < old[3] or incarnation == old[3] and RANK[state] <= RANK[old[2]]) then return end
  if not old and (state == "dead" or count == MAX_MEMBERS) then return end
  if old and address == me then state, incarnation = "alive", incarnation + 1 end -- refute
  if address ~= me and state ~= (old and old[2]) then print(("%s %s %d"):format(state, address, incarnation)) end
  if old and old.timer then old.timer:close() end
  local member = { address, state, incarnation, sent = 0 }
  members[address], count = member, count + (old and 0 or 1)
  if state == "suspect" then
    member.timer = loop.timer(rounds() * PERIOD, function() apply(address, "dead", incarnation) end)
  elseif state == "dead" then
    member.timer = loop.timer(FORGET, function() members[address], count = nil, count - 1 end)
  end
end

-- The least-sent updates, after the recipient's own entry if it needs to refute that.
local function news_for(address)
  local limit, own = rounds(), members[address]
  local list = shuffled(function(member) return member.sent < limit end)
  table.sort(list, function(a, b) return a.sent < b.sent end)
  if own and own[2] ~= "alive" then table.insert(list, 1, own) end
  return list
end

local function send(address, kind, number, target, list)
  local updates, host, port = {}, address:match "^(.+):(%d+)$"
  for i, member in ipairs(table.move(list or news_for(address), 1, MAX_UPDATES, 1, {})) do
    updates[i], member.sent = { table.unpack(member) }, member.sent + 1
  end
  local sent, err = socket:send(msgpack.encode { kind, number, updates, target }, host, port)
  if not sent then io.stderr:write(err, "\n") end -- the protocol treats it as a lost datagram
end

-- Returns whether the member answered within one period, either directly or through `helpers`.
local function probe(address, helpers)
  sequence = sequence + 1
  local number, ack = sequence, task.event()
  acks[number] = ack
  send(address, "ping", number)
  if not ack:wait(PERIOD / 3) then
    for i = 1, math.min(HELPERS, #helpers) do send(helpers[i][1], "ping-req", number, address) end
  end
  local answered = ack:wait(PERIOD * 2 / 3)
  acks[number] = nil
  return answered
end

local handlers = { members = function() end } -- this message only carries updates
function handlers.ping(from, number) send(from, "ack", number) end
function handlers.ack(_, number) return acks[number] and acks[number]:resolve(true) end
handlers["ping-req"] = function(from, number, target)
  task.spawn(function() return members[target] and probe(target, {}) and send(from, "ack", number) end)
end
function handlers.sync(from) -- the whole table, in datagrams that are too small to be fragmented
  local all = shuffled(function() return true end)
  for i = 1, #all, MAX_UPDATES do send(from, "members", 0, nil, { table.unpack(all, i, i + MAX_UPDATES - 1) }) end
end

local function is_address(value)
  local port = type(value) == "string" and #value < 64 and value:match "^[%x.:]+:(%d+)$"
  return port and tonumber(port) < 65536
end

local function on_message(_, data, host, port)
  local message, from = msgpack.decode(data), ("%s:%d"):format(host, port)
  if type(message) ~= "table" then return end
  local kind, number, updates, target = table.unpack(message, 1, 4)
  if not handlers[kind] or math.type(number) ~= "integer" or type(updates) ~= "table" then return end
  for _, u in ipairs(updates) do
    if type(u) ~= "table" or not is_address(u[1]) or not RANK[u[2]] then return end
    if math.type(u[3]) ~= "integer" or u[3] < 0 or u[3] >= 1 << 53 then return end
  end
  apply(from, "alive", 0)
  for _, update in ipairs(updates) do apply(table.unpack(update, 1, 3)) end
  handlers[kind](from, number, target)
end

local seed = arg[2]
if not is_address(arg[1]) or seed and not is_address(seed) then
  io.stderr:write "usage: lunode run gossip.lua HOST:PORT [SEED_HOST:PORT], with numeric hosts\n"
  os.exit(2)
end
local host, port = arg[1]:match "^(.+):(%d+)$"
socket = assert(udp.bind(host, port, { on_message = on_message }))
me = ("%s:%d"):format(socket:sock())
apply(me, "alive", 0)
io.stdout:setvbuf "line"
print("listening on " .. me)

local periods, queue = 0, {} -- the members left to probe in this round, in random order
loop.timer(0, function()
  periods = periods + 1
  -- Anti-entropy: fetching the table of the seed or of any member, even a dead one, joins the cluster, repairs lost
  -- updates and merges the sides of a healed partition.
  if count == 1 or periods % SYNC_EVERY == 0 then
    local peers = shuffled(function(member) return member[1] ~= me end)
    peers[#peers + 1] = seed and not members[seed] and { seed } or nil
    if peers[1] then send(peers[loop.random(1, #peers)][1], "sync", 0) end
  end
  queue = queue[1] and queue or shuffled(function(member) return member[1] ~= me and member[2] ~= "dead" end)
  local target = queue[1] and members[table.remove(queue)[1]]
  if not target then return end
  task.spawn(function()
    local helpers = shuffled(function(member) return member[2] == "alive" and member[1] ~= me and member ~= target end)
    if not probe(target[1], helpers) then apply(target[1], "suspect", target[3]) end
  end)
end, PERIOD)
