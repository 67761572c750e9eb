-- Simulated clusters of kv and of a service behind one interface, and the ways in which a member becomes unsound.

local keys = require "lunode.kv.keys"
local kv_kit = require "spec.kv.cluster.kit"
local service_kit = require "spec.service.kit"
local sim_store = require "lunode.sim.os.store"
local simulated_groups = require "lunode.service.sim.groups"

local M = {}

local methods = {}

---Runs `fn(node, require)` in a task of a member, and returns its results.
function methods:inside(name, fn)
  local host, results = self.world:get(name), nil
  local function load(module)
    return host:require(module)
  end
  load("lunode.loop").defer(function()
    load("lunode.task").spawn(function()
      results = table.pack(fn(self:node(name), load))
    end)
  end)
  self:till(function()
    return results
  end)
  return table.unpack(results, 1, results.n)
end

function methods:till(condition, seconds)
  return self.world:run_until(condition, seconds or 40) or error("timed out", 2)
end

function methods:state(name)
  local node = self:node(name)
  return node and node.health.state
end

function methods:await(name, state, seconds)
  if not self.world:run_until(function()
    return self:state(name) == state
  end, seconds or 40) then
    error(("%s is %s, not %s:\n%s"):format(name, self:state(name), state, self.world:get(name):output()), 2)
  end
end

---Waits until a sound member leads.
---@return string leader, string ... the others
function methods:roles()
  local leader = self:till(function()
    for _, name in ipairs(self.names) do
      local node = self:node(name)
      local core = node and node.cluster.core
      if core and core.role == "leader" and node.cluster.applier.term == core.term and self:state(name) == "ok" then
        return name
      end
    end
  end)
  local others = {}
  for _, name in ipairs(self.names) do
    others[#others + 1] = name ~= leader and name or nil
  end
  return leader, table.unpack(others)
end

---Restarts a member gracefully, so that its rows are on the disk and in no cache.
---@param before? fun()  called while it is down
function methods:reopen(name, before)
  local host = self.world:get(name)
  host:signal "TERM"
  self:till(function()
    return host.state ~= "up"
  end)
  if before then
    before()
  end
  self.world:restart(name)
  self.world:run(0.5)
end

---The row fails its checksum from now on.
function methods:rot(name, row)
  local disk = self.world:get(name).disk
  local journal = disk:find "data/data-0" or disk:find "data/data-1"
  journal.corrupt[row] = true
end

---@return string? refusal
function methods:change(name, wanted)
  return self:inside(name, function(node, load)
    local done = load("lunode.task").event()
    node.admin:change(wanted, function(refusal)
      done:resolve { refusal }
    end)
    return done:wait()[1]
  end)
end

function methods:verify()
  self:inside(self:roles(), function(node)
    node.admin:verify(nil, function() end)
  end)
end

-- ---------------------------------------------------------------- the two kinds

local kv = setmetatable({ first_row = keys.FORMAT_ROW }, { __index = methods })
kv.row, kv.encode = keys.row, keys.string_value

function kv:node(name)
  return self.kit:is_up(name)
end

local function converse(host, commands, replies)
  require("lunode.task").spawn(function()
    local peer, err = require("lunode.redis").connect(host .. ":6380")
    local reply
    for _, command in ipairs(peer and commands or {}) do
      reply, err = peer:call(table.unpack(command))
    end
    replies.last = { reply or nil, err and tostring(err) }
  end)
end

---@return any reply, string? err  of the last command
function kv:call(name, ...)
  local replies = {}
  self.world:node("client" .. #self.world.nodes, converse, { name, { ... }, replies })
  return table.unpack(self:till(function()
    return replies.last
  end), 1, 2)
end

function kv:append(name, key, text)
  return self:call(name, { "APPEND", key, text })
end

function kv:get(name, key, is_stale)
  return self:call(name, is_stale and { "READONLY" } or { "PING" }, { "GET", key })
end

function kv.view(_, node, load)
  return load("lunode.kv.figures").view(node)
end

function M.kv(world, options)
  local groups = options.is_group and simulated_groups.new(world, "shop") or nil
  local kit = kv_kit.cluster(world, options.members or 3, {
    is_uncompared = true, self_repair = options.self_repair, prepare = options.prepare,
    groups = groups and groups:options_of "g1",
  })
  return setmetatable({ world = world, kit = kit, names = kit.names, groups = groups }, { __index = kv })
end

local SERVICE = [[
  watch = { "" },
  write = {
    append = function(ctx, key, text)
      ctx.store:put(key, (ctx.store:get(key) or "") .. text)
      return true
    end,
    later = function(ctx) return ctx:after(1000, "append", { "k", "!" }) end,
    forgiving = function(ctx, key)
      local ok, value = pcall(ctx.store.get, ctx.store, key)
      ctx.store:put("copy", ok and value or "unreadable")
      return ok
    end,
  },
  read = { get = function(ctx, key) return ctx.store:get(key) end },
]]

local service = setmetatable({ first_row = "n" }, { __index = methods })

function service.row(key)
  return "d" .. key
end

function service.encode(text)
  return require("lunode.msgpack").encode(text)
end

function service:node(name)
  local member = self.kit:member(name)
  return member and member.driver.core and member
end

function service:call(name, ...)
  local result, err = self.kit:call(name, ...)
  return result, err and err.message
end

function service:append(name, key, text)
  return self:call(name, "append", key, text)
end

function service:get(name, key, is_stale)
  return self:inside(name, function(member, load)
    local value, err = load("lunode.service.protocols.node").new(member):call("get", { key }, { stale = is_stale })
    return value, err and err.message
  end)
end

function service:watch(name)
  return self:inside(name, function(member, load)
    local watch, err = load("lunode.service.protocols.node").new(member):watch ""
    return watch ~= nil, err and err.message
  end)
end

function service.view(_, member, load)
  return load("lunode.service.protocols.panels").view(member)
end

function M.service(world, options)
  local self = setmetatable({ world = world, without_code = {} }, { __index = service })
  local sharding = options.is_group and "sharded = true, keys = { append = 1, forgiving = 1, later = 1, get = 1 },"
    or ""
  self.kit = service_kit.start(world, service_kit.script(sharding .. SERVICE), {
    members = options.is_group and { g1 = options.members } or options.members,
    is_log_short = options.is_log_short,
  })
  self.names, self.groups = self.kit.names, self.kit.groups
  world:on_load(function(node, name, module)
    if name == "lunode.raft.driver" then
      local open = module.open
      function module.open(given)
        given.self_repair = options.self_repair ~= false
        return open(given)
      end
    elseif name == "lunode.service.code" then
      local unpack = module.unpack
      function module.unpack(...)
        if self.without_code[node.name] then
          return nil, "KEY is not set"
        end
        return unpack(...)
      end
    end
  end)
  return self
end

---A cluster in which all members have "v" under the keys "k" and "other".
---@param kind "kv"|"service"
---@param options? table  members, self_repair; is_group: it is the only group of a deployment;
---  for kv, prepare; for a service, is_log_short
function M.start(world, kind, options)
  local self = M[kind](world, options or {})
  local leader = self:roles()
  if self.groups then
    self.groups:order("add-group", "g1")
    self:till(function()
      return self.groups:are_settled()
    end)
  end
  assert(self:append(leader, "k", "v"))
  assert(self:append(leader, "other", "v"))
  world:run(0.2)
  return self
end

-- ---------------------------------------------------------------- causes

---Each makes a follower unsound; "k" keeps its value "v" in the cluster.
M.causes = {}

function M.causes.damaged(cluster, name) -- nobody reads the row but the scrub
  cluster:reopen(name)
  cluster:rot(name, cluster.row "k")
end

function M.causes.halted(cluster, name)
  cluster:reopen(name)
  cluster:node(name).health.scrub_at = math.huge
  cluster:rot(name, cluster.row "k")
  if cluster.watch then -- only the leader of a service reads rows
    assert(not cluster:change(name, { kind = "transfer", id = name }))
  end
  cluster:append(cluster:roles(), "k", "")
end

function M.causes.blank(cluster, name)
  cluster:reopen(name, function()
    cluster:rot(name, cluster.first_row)
  end)
end

function M.causes.diverged(cluster, name)
  sim_store.corrupt(cluster:node(name).cluster.store, cluster.row "k", cluster.encode "wrong")
  cluster:verify()
end

function M.causes.outdated(cluster, name)
  local fault = cluster.world:fault { kind = "disk_rollback", nodes = { name } }
  assert(cluster:append(cluster:roles(), "other", "+"))
  cluster.world:run(0.2)
  fault:stop()
end

---An empty cluster replaces the group, and then the old one returns. REQUIRES: a group of one member.
function M.causes.fenced(cluster, name)
  local world = cluster.world
  local old_disk = world:fault { kind = "disk_rollback", nodes = { name } }
  world:fault { kind = "disk_lost", nodes = { name }, duration = 0.1 }
  cluster.groups:order("replace-group", "g1")
  cluster:till(function()
    return cluster.groups:are_settled()
  end)
  world:run(2)
  old_disk:stop()
end

function M.causes.deleted(cluster, name)
  cluster.world:get(name).disk:remove "data"
end

function M.causes.full(cluster, name)
  cluster.world:fault { kind = "disk_enospc", nodes = { name } }
  assert(cluster:append(cluster:roles(), "other", "+"))
end

function M.causes.code(cluster, name)
  cluster.without_code[name] = true
  cluster.kit.files[name] = cluster.kit.files[name] .. " -- " .. name -- so that it loads the log's code, not its file
  cluster:reopen(name)
end

return M
