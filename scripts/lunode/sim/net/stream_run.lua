-- A stream run: a seed without its drawn faults, in which one condition (kinds/stream.lua) applies to the connections
-- of scripts. It is a value of the world's option `keep`, so it is replayed like any run, and changes no seed.

local kinds = require "lunode.sim.kinds.stream"

local M = {}

local FIRST_ID = 700000 -- which neither a seed nor a future reaches; the last two digits are the kind and the flags
local DEFAULT_WATERMARKS = { high = 1 << 20, low = 64 << 10 }
local HITS_PER_DOUBLING = 32 -- of the intervals of `is_due`
local KEPT_BYTES = 60 -- of each read, for the report

M.MILD = 1 -- the mild form of the condition
M.CONTROL = 2 -- only its delays: each write is read alone and whole
M.CONFINED = 4 -- only where and while `explore` injects faults

---@class lunode.sim.stream_run
---@field kind lunode.sim.stream_kind
---@field form lunode.sim.stream_form
---@field endpoints lunode.sim.endpoints
---@field rng lunode.sim.random
---@field watermarks table?  for the connections that have an `on_writable`
---@field has_on_writable_raised boolean
---@field reads { at: number, socket: lunode.sim.socket, data: string, size: integer }[]  of the scripts
---@field private world lunode.sim.world
---@field private hooks table  those of the kind that apply
---@field private is_control boolean
---@field private is_confined boolean
---@field private states table<any, table>
local methods = {}
local metatable = { __index = methods }

-- ---------------------------------------------------------------- for the conditions

---@param subject any  such as a socket
---@return table  what the run remembers about it
function methods:state(subject)
  self.states[subject] = self.states[subject] or {}
  return self.states[subject]
end

---Counts an event, and returns true for one in about seven. With a probability, a short test might get none.
---The intervals grow, or a message of many segments would be cut and sent again for as long as the test waits.
---@param subject any
---@return boolean
function methods:is_due(subject)
  local state = self:state(subject)
  state.countdown = (state.countdown or self.rng:integer(2, 3)) - 1
  if state.countdown > 0 then
    return false
  end
  state.hits = (state.hits or 0) + 1
  state.countdown = self.rng:integer(2, 12 << (state.hits // HITS_PER_DOUBLING))
  return true
end

---@return number time  from which the test expects a healthy network
function methods:ends_at()
  local plan = self.world.plans.exploration
  return plan and plan.to or math.huge
end

---Resets a connection after the current event. Nothing more arrives from this end.
---@param socket lunode.sim.socket
function methods:cut(socket)
  self:state(socket).is_cut = true
  self.world:at(self.world.now, socket.sever, socket)
end

-- ---------------------------------------------------------------- for the network

local function affects(self, socket)
  local plan, peer = self.world.plans.exploration, socket.peer
  if not peer or not (self.endpoints:of(socket) or self.endpoints:of(peer)) then
    return false
  elseif self.kind.disrupts and socket.host == peer.host then
    return false
  elseif self.is_confined and not (plan and (plan.targets[socket.host.node] or plan.targets[peer.host.node])) then
    return false
  end
  self.world.traffic.slow_until = self:ends_at() -- a workload must not demand availability
  return self.world.now < self:ends_at() or self.kind.outlasts_faults
end

---Passes a value through a hook of the condition, if that affects the socket now.
---@param hook "accept"|"split"|"arrival"|"deliver"|"read"
---@param socket lunode.sim.socket
---@param value any
---@return any value
function methods:apply(hook, socket, value)
  if self.hooks[hook] and affects(self, socket) then
    return self.hooks[hook](self, socket, value)
  end
  return value
end

---@param sender lunode.sim.socket
---@param segment string|table
---@return string|table|nil  the part of it that arrives
function methods:deliver(sender, segment)
  if self:state(sender).is_cut then
    return nil
  elseif type(segment) ~= "string" then
    return segment
  elseif self.is_control then
    table.insert(self:state(sender.peer), #segment)
  end
  return self:apply("deliver", sender, segment)
end

---Takes up to `size` bytes that a socket has received.
---@param socket lunode.sim.socket
---@param size integer
---@return string
function methods:read(socket, size)
  local segments = self:state(socket) -- a control lists their unread sizes
  if segments[1] and segments[1] <= size then
    size = table.remove(segments, 1)
  elseif segments[1] then
    segments[1] = segments[1] - size
  end
  local data = socket.received:take(self:apply("read", socket, size))
  local endpoint = self.endpoints:of(socket)
  if endpoint and not endpoint.is_link then
    table.insert(self.reads, { at = self.world.now, socket = socket, data = data:sub(1, KEPT_BYTES), size = #data })
  end
  return data
end

---Calls a script's `on_writable`.
---@param conn lunode.conn
---@param fn function
---@param ... any
function methods:call_on_writable(conn, fn, ...)
  local had_raised = self.has_on_writable_raised
  -- A queue that has just drained has room, so a correct callback may assert a short write.
  if self.form.spares_on_writable then
    conn:set(DEFAULT_WATERMARKS)
  end
  self.has_on_writable_raised = true -- unless it returns
  fn(...)
  self.has_on_writable_raised = had_raised
  conn:set(self.watermarks)
end

---Whether an `on_writable` has raised an error, although the queue had room for its writes.
---@return boolean?
function methods:blames_on_writable()
  return self.form.spares_on_writable and self.has_on_writable_raised
end

-- ---------------------------------------------------------------- ids

---@param position integer  of the kind
---@param flags integer
---@return integer[] keep
function M.keep(position, flags)
  return { FIRST_ID + 10 * position + flags }
end

---Makes the world a stream run, if its option `keep` names one.
---@param world lunode.sim.world
---@param endpoints lunode.sim.endpoints
function M.attach(world, endpoints)
  for _, id in ipairs(world.options.keep or {}) do
    local kind, flags = kinds[(id - FIRST_ID) // 10], id % 10
    if kind then
      local form, is_control = flags & M.MILD ~= 0 and kind.mild or kind.usual, flags & M.CONTROL ~= 0
      local self = setmetatable({
        world = world, endpoints = endpoints, kind = kind, form = form, rng = world:stream "stream run",
        hooks = is_control and { arrival = kind.arrival } or kind,
        watermarks = not is_control and form.watermarks or nil,
        is_control = is_control, is_confined = flags & M.CONFINED ~= 0, has_on_writable_raised = false,
        reads = {}, states = {},
      }, metatable)
      world.net.stream_run = self
      if kind.split then
        function world.net.split(size, socket) return self:apply("split", socket, size) end
      end
      local text = ('stream run "%s": %s'):format(kind.name, form.text)
      table.insert(world.schedule, { id = id, at = 0, kind = kind.name, text = text, is_condition = true })
      return
    end
  end
end

return M
