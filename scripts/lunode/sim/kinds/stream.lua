-- The conditions of a byte stream. Each has a stream run of its own (net/stream_run.lua), so no seed draws them.
-- The id of a run depends on the order of the records.

local poll = require "lunode.sim.net.poll"

---The hooks are called only for the connections that the run affects.
---@class lunode.sim.stream_kind
---@field name string
---@field needs "sockets"|"splits_input"|"has_on_writable"|"lacks_on_writable"  of a script; see lunode.sim.endpoints
---@field disrupts string[]?  it makes the calls of correct programs fail, as these kinds of fault do
---@field outlasts_faults boolean?  it continues while the test expects calls to succeed, so a lost request shows
---@field usual lunode.sim.stream_form
---@field mild lunode.sim.stream_form?  is tried after a failure, because the usual delays may be too long for the test
---@field confirms? fun(world: lunode.sim.world): boolean  whether a failure counts; it may run the world on
---@field accept? fun(run: lunode.sim.stream_run, socket: table)
---@field split? fun(run: lunode.sim.stream_run, socket: table, size: integer): integer  the size of the next segment
---@field arrival? fun(run: lunode.sim.stream_run, socket: table, time: number): number  the only hook of a control
---@field deliver? fun(run: lunode.sim.stream_run, sender: table, data: string): string?  the part that arrives
---@field read? fun(run: lunode.sim.stream_run, socket: table, size: integer): integer  how many bytes a read returns

---@class lunode.sim.stream_form
---@field text string  completes "the test fails if"
---@field delay number?  seconds
---@field watermarks { high: integer, low: integer }?
---@field spares_on_writable boolean?  the writes of that callback have the default watermarks

---@type lunode.sim.stream_kind[]
local kinds = {}

-- ---------------------------------------------------------------- merged writes

local SAME_WRITE = 0.00005 -- seconds between the iterations in which a script reads the pieces of one write
local LEAST_DELAY = 0.002 -- seconds; enough for all those iterations

local function at_end_of_period(run, socket, time)
  local state, now = run:state(socket), socket.world.now
  local follows = now - (state.sent_at or -1) < SAME_WRITE and socket.last_arrival > now
  state.sent_at = now
  if follows and not socket.link.bandwidth then -- a relay must not pass its pieces on to the spec
    return socket.last_arrival
  elseif now >= run:ends_at() then
    return time + LEAST_DELAY
  end
  return math.ceil((time + LEAST_DELAY) / run.form.delay) * run.form.delay
end

table.insert(kinds, {
  name = "merged", needs = "sockets",
  usual = { text = "writes within 200 ms arrive together", delay = 0.2 },
  mild = { text = "writes within 25 ms arrive together", delay = 0.025 },
  arrival = at_end_of_period,
  deliver = function(run, sender, data) -- after `conn:reset`, the kernel does not send a lost packet again
    if sender.dead and sender.resets and run.endpoints:of(sender) then
      return nil
    end
    return data
  end,
})

-- ---------------------------------------------------------------- reads in pieces

local BYTEWISE = 64 -- bytes in a row that are read one by one
local CHEAP_READS = 300 -- of a run; later input is seldom read that way
local MAX_PIECES = 5000 -- of a socket; two scripts that answer each piece would multiply their messages for ever

-- Splits all new input, because a client's retry would otherwise hide a failure.
local function read_piece(run, socket, size)
  local endpoint, state, rng = run.endpoints:of(socket), run:state(socket), run.rng
  if not (endpoint and endpoint.splits_input) or state.pieces == MAX_PIECES then
    return size
  end
  state.pieces = (state.pieces or 0) + 1
  local is_new = state.rest ~= size
  if is_new then
    state.bytewise = rng:chance(#run.reads < CHEAP_READS and 0.5 or 0.01) and BYTEWISE or 0
  end
  local piece = size
  if state.bytewise > 0 then
    state.bytewise = state.bytewise - 1
    piece = 1
  elseif size > 1 and (is_new or rng:chance(0.4)) then
    piece = rng:pick { 1, size - 1, rng:integer(1, size - 1), rng:integer(size // 2, size - 1) }
  end
  state.rest = size - piece
  return piece
end

table.insert(kinds, {
  name = "pieces", needs = "splits_input", outlasts_faults = true,
  -- The delay makes the pieces of several connections alternate.
  usual = { text = "reads return pieces of the writes of 50 ms", delay = 0.05 },
  mild = { text = "reads return pieces", delay = 0.001 },
  arrival = at_end_of_period,
  read = read_piece,
})

-- ---------------------------------------------------------------- a full send queue

local TINY = { high = 1, low = 1 }

local function unblock(socket, send_buffer)
  socket.send_buffer = send_buffer
  poll.notify(socket)
end

table.insert(kinds, {
  name = "full", needs = "has_on_writable",
  usual = { text = "write returns false, and the send queue stays full for up to 200 ms", watermarks = TINY,
    delay = 0.2 },
  mild = { text = "write returns false, as it does for a full send queue", watermarks = TINY,
    spares_on_writable = true },
  arrival = function(run, socket, time)
    local endpoint, world = run.endpoints:of(socket), socket.world
    if run.form.delay and endpoint and endpoint.has_on_writable and socket.send_buffer > 0 then
      world:at(world.now + run.form.delay * run.rng:float(), unblock, socket, socket.send_buffer)
      socket.send_buffer = -1 -- at 0, an empty buffer would count as writable
    end
    return time
  end,
})

-- ---------------------------------------------------------------- stalls

local STALLS = { 1.4, 3, 0.2, 0.6 } -- seconds until Linux has sent a segment again, one to four times

table.insert(kinds, {
  name = "stall", needs = "sockets", disrupts = { "pause", "reset" },
  usual = { text = "connections stall for up to 3 s" },
  split = function(run, socket, size)
    local state, is_first = run:state(socket), not run:state(socket.host).stall
    if state.stalls_in or socket.world.now < (state.resumes_at or 0) or not run:is_due(socket.host) then
      return size
    elseif size > 1 and run.endpoints:of(socket.peer) and (is_first or run.rng:chance(0.5)) then -- within a message
      state.stalls_in = 2
      return run.rng:integer(1, size - 1)
    end
    state.stalls_in = 1
    return size
  end,
  arrival = function(run, socket, time)
    local state = run:state(socket)
    if state.stalls_in ~= 1 then
      state.stalls_in = state.stalls_in and state.stalls_in - 1
      return time
    end
    state.stalls_in = nil
    local host = run:state(socket.host)
    host.stall = (host.stall or 0) % #STALLS + 1
    state.resumes_at = math.min(socket.world.now + STALLS[host.stall], run:ends_at())
    return math.max(time, state.resumes_at)
  end,
})

-- ---------------------------------------------------------------- resets

table.insert(kinds, {
  name = "cut", needs = "sockets", disrupts = { "reset" },
  usual = { text = "connections are reset at any byte" },
  accept = function(run, socket)
    if run:is_due("accept " .. socket.host.name) then
      run:cut(socket)
    end
  end,
  deliver = function(run, sender, data)
    if sender.peer.listener or not run:is_due(sender.peer.host) then -- or the handshake is not complete
      return data
    end
    run:cut(sender)
    if #data > 1 and run.endpoints:of(sender.peer) and run.rng:chance(0.8) then
      return data:sub(1, run.rng:pick { run.rng:integer(1, #data - 1), run.rng:integer(#data // 2, #data - 1) })
    end
    return run.rng:chance(0.5) and data or nil
  end,
})

-- ---------------------------------------------------------------- a full send queue that nothing watches

local RESUMES_WITHIN = 130 -- seconds

local function has_paused_connection(node)
  for _, handle in ipairs(node.state == "up" and node.loop:handles() or {}) do
    if getmetatable(handle).__name == "lunode.conn" then
      local _, is_reading = handle:unread()
      local stats = handle:stats()
      local socket = node.loop.system.files[stats.fd]
      local is_paused = stats.state == "open" and not is_reading and not (socket and socket.has_read_end)
      if is_paused and stats.bytes_written > 0 then -- so a write has returned false
        return true
      end
    end
  end
  return false
end

-- A script without `on_writable` may assert its short writes, or drop a slow client. It must resume reading.
table.insert(kinds, {
  name = "full", needs = "lacks_on_writable",
  usual = { text = "write returns false: a script pauses the connection, and no on_writable resumes it",
    watermarks = TINY },
  confirms = function(world)
    local paused = {}
    for _, node in ipairs(world.nodes) do
      paused[#paused + 1] = has_paused_connection(node) and node or nil
    end
    if not (paused[1] and pcall(world.run, world, RESUMES_WITHIN)) then
      return false
    end
    for _, node in ipairs(paused) do
      if has_paused_connection(node) then
        return true
      end
    end
    return false
  end,
})

return kinds
