-- The kinds of fault. Each is one record in kinds/network.lua, kinds/disk.lua or kinds/process.lua, from which
-- `world:fault`, `explore`, `swarm`, the real world, the reports and the manual's table take all that they know of it.
--
-- A seed's schedule depends on the order of the records, and on their weights and positions.

local collections = require "lunode.util.collections"
local fields = require "lunode.sim.fields"
local sorted = require "lunode.sorted"

local M = {}

---@class lunode.sim.kind
---@field name string
---@field summary string  what it does, for the manual
---@field verb? string  what its nodes or messages are, for the schedules of tactics
---@field options? string  those that `world:fault` reads, with spaces between them
---@field defaults? table<string, number>
---@field check? fun(fault: table): string?  returns what its options lack
---@field begin? fun(owner: table, fault: table)  nil if `explore` composes it of other kinds
---@field finish? fun(owner: table, fault: table)  undoes only this fault, so that several may overlap
---@field join? fun(net: lunode.sim.net, fault: table, host: lunode.sim.host)  applies it to a node that is made later
---@field effect? lunode.sim.kind_effect  how it is observed; each kind with `begin` has one
---@field is_network? boolean  its owner is the network, and its nodes are hosts; otherwise its owner is the world
---@field at_once? boolean  it ends as soon as it has begun
---@field stops? boolean  it ends processes at once, and does nothing else
---@field takes_down? boolean  it counts for `max_down`. A node may exit after an error of its disk
---@field cuts? boolean  some links carry nothing
---@field cuts_clients? boolean  that includes the links to the clients
---@field is_visible? boolean  the states of nodes and links show all that it does, so it does not excuse `progress`
---@field draw? fun(rng: lunode.sim.random, nodes: table[]): table, string  returns random options and their description
---@field needs? integer  the fewest nodes for `draw` (default 1)
---@field when_used? "udp"|"workers"  by default, schedules add it only once a node uses this feature
---@field swarm? integer  its weight in `swarm`
---@field explore? lunode.sim.kind_in_explore
---@field real? lunode.sim.kind_for_real  nil if it needs the simulator

---@class lunode.sim.kind_in_explore
---@field weight integer
---@field position? integer  among the default kinds; nil if it must be requested
---@field member_share? number  of the seeds, in which the members of `world:cluster` get it by default
---@field share? number  of the seeds, in which `when_used` adds it (default: all)
---@field several? string  it may hit several nodes at once; a format of their names describes it
---@field victim? string  it hits only the plan's victim; a format of its name describes it
---@field aim? fun(rng: lunode.sim.random, subject: lunode.sim.node, series: table): table, string  in place of `draw`
---@field short? number  the share of its series that are storms of short faults
---@field is_rare? boolean  each needs time for recovery
---@field is_alone? boolean  its seed gets no other faults by default
---@field is_corrected? boolean  it happens at once, and is undone after a duration

---@class lunode.sim.kind_for_real
---@field weight integer  among the default kinds of `explore`; 0 if it must be requested
---@field seconds [number, number]  the range of its usual durations

---@type lunode.sim.kind[]
M.list = {}

---@type table<string, lunode.sim.kind>
M.by_name = {}

for _, family in ipairs {
  (require "lunode.sim.kinds.network"), (require "lunode.sim.kinds.disk"), (require "lunode.sim.kinds.process"),
} do
  for _, kind in ipairs(family) do
    kind.needs = kind.needs or 1
    table.insert(M.list, kind)
    M.by_name[kind.name] = kind
  end
end

---Returns the names of the kinds for which `is_wanted` is true.
---@param is_wanted fun(kind: lunode.sim.kind): any
---@return string[]
function M.names(is_wanted)
  local names = {}
  for _, kind in ipairs(M.list) do
    if is_wanted(kind) then
      table.insert(names, kind.name)
    end
  end
  return names
end

---Returns the options that a kind would ignore, because they belong to another.
---@param kind lunode.sim.kind
---@param options table
---@return string[]
function M.ignored(kind, options)
  local own, list = fields.set("kind text id " .. kind.options), {}
  for _, name in ipairs(sorted.keys(options)) do
    list[#list + 1] = not own[name] and options[name] and name or nil
  end
  return list
end

---Returns the options of all kinds of the network, or of all others.
---@param is_network boolean
---@return table<string, true>
function M.options(is_network)
  local set = fields.set "kind text id"
  for _, kind in ipairs(M.list) do
    if (kind.is_network or false) == is_network then
      collections.merge(set, fields.set(kind.options or ""))
    end
  end
  return set
end

return M
