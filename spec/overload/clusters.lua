-- Simulated clusters of each kind of node with the same two operations, and clients that time their calls.

local collections = require "lunode.util.collections"
local service = require "lunode.service"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local M = {}

M.RATE, M.SIZE, M.TIMEOUT = 4, 8000, 10 -- calls a second of a client, half of them writes; bytes of a value; seconds

-- `set` returns how often it has run for its key.
local SERVICE = [[return require("lunode.service").define { name = "cells", sharded = %s, keys = { set = 1, get = 1 },
  write = { set = function(ctx, key, value)
    local runs = (ctx.store:get(key) or { 0 })[1] + 1
    ctx.store:put(key, { runs, value })
    return runs
  end },
  read = { get = function(ctx, key) return ctx.store:get(key) end },
}]]

local MACHINE = [[return require("lunode.node").define { name = "cells", start = function(self)
  local raft = self:replicate { forward = true, state = {}, apply = function() return true end }
  self:serve {
    set = function(_, key, value) return raft:propose { key, value } end,
    get = function() return raft:read() end,
  }
end }]]

local function script(text)
  return tmp.write(tmp.dir() .. "/cells.lua", text)
end

local function kv_member(id, cluster)
  require("lunode.logger").sink = print
  assert(require("lunode.kv").start { id = id, host = "0.0.0.0", port = 7000, dir = "data", cluster = cluster })
end

local START = {}

function START.service(world, ids)
  service.simulate(world, script(SERVICE:format(false)), ids)
end

function START.shards(world, ids)
  local _, _, groups = service.simulate(world, script(SERVICE:format(true)), { g1 = #ids, g2 = 1 })
  groups:order("add-group", "g1")
end

function START.machine(world, ids)
  world:cluster(script(MACHINE), #ids)
end

function START.kv(world, ids, options)
  local members = {}
  for _, id in ipairs(ids) do
    members[id] = id .. ":7001"
  end
  for _, id in ipairs(ids) do
    world:node(id, kv_member, { id, collections.merge({ listen = "0.0.0.0:7001", init = members }, options or {}) })
  end
end

local methods = {}

-- `options`: kind, size, seed; cluster, further options of kv.
function M.start(options)
  local world = sim.new { seed = options.seed or 1, trace = 100 }
  local self = setmetatable({ world = world, kind = options.kind, ids = {}, drivers = {} }, { __index = methods })
  for i = 1, options.size or 3 do
    self.ids[i] = (self.kind == "shards" and "g1-" or "n") .. i
  end
  world:on_load(function(node, name, module)
    if name == "lunode.raft.driver" then
      local open = module.open
      function module.open(given)
        self.drivers[node.name] = assert(open(given))
        return self.drivers[node.name]
      end
    end
  end)
  START[self.kind](world, self.ids, options.cluster)
  assert(world:run_until(function() return self:leader() end, 20))
  world:run(1)
  return self
end

-- Returns the leader of the highest term, and that term.
function methods:leader()
  local leader, term = nil, 0
  for _, id in ipairs(self.ids) do
    local core = self.drivers[id] and self.drivers[id].core
    if core and core.role == "leader" and core.term > term then
      leader, term = id, core.term
    end
  end
  return leader, term
end

-- The ids except for one, with the leader first.
function methods:others(excluded)
  local ids = {}
  for _, id in ipairs(self.ids) do
    if id ~= excluded then
      table.insert(ids, id == self:leader() and 1 or #ids + 1, id)
    end
  end
  return ids
end

-- Calls `fn(driver, node)` in the event loop of a member.
function methods:on(id, fn)
  local node = self.world:get(id)
  node.loop.module.timer(0, function() fn(self.drivers[id], node) end)
end

function methods:transfer(to)
  self:on(self:leader(), function(driver) driver:transfer(to, function() end) end)
  assert(self.world:run_until(function() return self:leader() == to end, 10))
end

function methods:every(seconds, fn)
  fn()
  self.world:at(self.world.now + seconds, function() self:every(seconds, fn) end)
end

-- Starts a client of these members. Returns its calls: when each `began`, and then its `seconds` or its `err`.
function methods:client(name, ids)
  local world, kind, calls, value = self.world, self.kind, {}, ("x"):rep(M.SIZE)
  local rate, options, addresses = M.RATE, { timeout = M.TIMEOUT }, {}
  for i, id in ipairs(ids) do
    addresses[i] = id .. ":7000"
  end
  world:node(name, function()
    local task = require "lunode.task"
    local send
    if kind == "kv" then
      local client = require("lunode.redis").connect(addresses[1], options)
      function send(...) return client:call(...) end
    else
      local client = kind == "machine" and require("lunode.rpc").peer(addresses[1], options)
        or require("lunode.service").connect(addresses, options)
      function send(method, ...) return client:call(method, { ... }) end
    end
    local function time(...)
      local call = { began = world.now }
      calls[#calls + 1] = call
      local result, err = send(...)
      assert(result ~= 2, "a write has run twice")
      call.seconds, call.err = not err and world.now - call.began or nil, err
    end
    task.spawn(function()
      while true do
        task.spawn(time, "set", name .. #calls, value)
        task.sleep(1 / rate)
        task.spawn(time, "get", "absent")
        task.sleep(1 / rate)
      end
    end)
  end)
  return calls
end

return M
