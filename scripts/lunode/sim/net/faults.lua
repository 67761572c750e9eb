-- Faults of the simulated network, as scripts ask for them: whom they hit, and how the trace names them. What they do
-- is in lunode.sim.kinds.

local fault_objects = require "lunode.sim.fault"
local fields = require "lunode.sim.fields"
local kinds = require "lunode.sim.kinds"
local links = require "lunode.sim.net.link"
local list_of = require("lunode.sim.kinds.targets").names

local M = { methods = {} }
local methods = M.methods

local function host_list(net, given, level)
  local list = {}
  for i, which in ipairs(fields.list("net:fault: nodes", given, level + 1) or {}) do
    list[i] = net:host(which, level + 2)
  end
  return list
end

-- All that it names, each once, in the order of the nodes.
local function names_of(net, fault)
  local set, names = {}, {}
  local function mark(list)
    for _, host in ipairs(list) do
      set[host] = true
    end
  end
  mark(fault.nodes)
  mark(fault.from)
  mark(fault.to)
  for _, group in ipairs(fault.groups) do
    mark(group)
  end
  for _, host in ipairs(net.hosts) do
    if set[host] then
      names[#names + 1] = host.name
    end
  end
  return names
end

-- What the trace says beside the names of the nodes: which groups are cut off from each other, or in which direction.
local function describe(fault)
  local text = fault.kind:gsub("_", " ")
  if #fault.groups > 0 then
    local sides = {}
    for i, group in ipairs(fault.groups) do
      sides[i] = list_of(group)
    end
    return ("%s: %s"):format(text, table.concat(sides, " | "))
  elseif fault.kind:find "datagram" then
    return ("%s: one %s from %s to %s"):format(text, fault.message or "message", list_of(fault.from), list_of(fault.to))
  elseif #fault.from > 0 then
    return ("%s: nothing gets from %s to %s"):format(text, list_of(fault.from), list_of(fault.to))
  end
  return text
end

local function new_fault(net, options, level)
  local fault = {
    kind = options.kind,
    id = options.id,
    nodes = host_list(net, options.nodes, level),
    from = host_list(net, options.from, level),
    to = host_list(net, options.to, level),
    groups = {},
    period = options.period,
    message = options.message,
    latency = options.latency,
    bandwidth = options.bandwidth,
    udp = { loss = options.loss or 0, duplicate = options.duplicate or 0, reorder = options.reorder or 0 },
    duration = options.duration,
    links = {},
  }
  for i, group in ipairs(options.groups or {}) do
    fault.groups[i] = host_list(net, group, level)
  end
  fault.names = names_of(net, fault)
  fault.text = options.text or describe(fault)
  return fault
end

local OPTIONS = kinds.options(true)

local function begin(net, options, level)
  local kind = kinds.by_name[options.kind]
  if not (kind and kind.is_network) then
    error(("net:fault: there is no fault '%s'"):format(tostring(options.kind)), level + 1)
  end
  fields.check("net:fault", options, OPTIONS, level + 1)
  local duration = options.duration
  if duration ~= nil and (type(duration) ~= "number" or duration ~= duration or duration < 0) then
    error("net:fault: duration must be a number of seconds", level + 1)
  end
  local fault = new_fault(net, options, level + 1)
  local missing = kind.check(fault)
  if missing then
    error(("net:fault: '%s' needs %s"):format(options.kind, missing), level + 1)
  end
  fault_objects.check_options(net.world, kind, options)
  return fault_objects.begin(kind, net.world, net, net.active, fault)
end

---As `world:fault`, for the kinds of the network.
---@param options lunode.sim.fault_options
---@return lunode.sim.fault  with `stop`
function methods:fault(options)
  local fault = begin(self, options, 2)
  self.world:emit("fault", options, fault)
  return fault
end

local PARTITION = 'a partition needs groups, as { {"a"}, {"b", "c"} }, or isolate, or one_way = {from, to}'
-- Errors list the named options, and not the groups or a schedule's own fields.
local PARTITION_OPTIONS = setmetatable(fields.set "bridge duration flapping isolate one_way", {
  __index = function(_, key) return math.tointeger(key) or key == "id" or key == "text" end,
})

---A partition: `{ {"a", "b"}, {"c"} }` splits; with `bridge = "d"`, which reaches all; with `flapping = seconds`, it
---comes and goes; `{ isolate = "a" }`; `{ one_way = {"a", "b"} }`: nothing gets from a to b. `duration`: seconds, after
---which it heals.
---@param options table
---@return lunode.sim.fault
function methods:partition(options)
  if type(options) ~= "table" then
    error(PARTITION, 2)
  end
  fields.check("net:partition", options, PARTITION_OPTIONS, 2)
  local given = { duration = options.duration, text = options.text, id = options.id }
  if options.isolate then
    given.kind, given.nodes = "isolate", options.isolate
  elseif options.one_way then
    given.kind, given.from, given.to = "one_way", options.one_way[1], options.one_way[2]
  elseif #options >= 2 then
    given.groups = { table.unpack(options) }
    given.kind = options.flapping and "flapping" or options.bridge and "bridge" or "split"
    given.period = options.flapping or nil
  else
    error(PARTITION, 2)
  end
  local fault = begin(self, given, 2)
  if not given.groups then
    fault_objects.check_options(self.world, kinds.by_name[given.kind], {
      id = options.id, groups = options[1], bridge = options.bridge, flapping = options.flapping,
      one_way = options.isolate and options.one_way,
    })
  end
  return fault
end

---A node was made while faults last.
---@param host lunode.sim.host
function methods:join_faults(host)
  for _, fault in ipairs(self.active) do
    local join = kinds.by_name[fault.kind].join
    if join then
      join(self, fault, host)
    end
  end
end

---Ends all faults of the network that last.
function methods:heal()
  for _, fault in ipairs { table.unpack(self.active) } do
    fault:stop()
  end
end

---How the links between two nodes are from now on, both ways, where no fault says otherwise.
---@param a lunode.sim.node|string
---@param b lunode.sim.node|string
---@param options {latency: lunode.sim.latency?, bandwidth: number|false|nil}
function methods:between(a, b, options)
  local from, to = self:host(a, 2), self:host(b, 2)
  if options.latency ~= nil then
    links.check_latency(options.latency, "net:between", 2)
  end
  links.check_bandwidth(options.bandwidth, "net:between", 2)
  for _, link in ipairs { self:link(from, to), self:link(to, from) } do
    link:set("latency", options.latency)
    link:set("bandwidth", options.bandwidth)
  end
end

return M
