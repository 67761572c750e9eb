-- The names of `lunode attach` on a simulated member, such as `store` and `rows`. Its kind of node supplies them.

local collections = require "lunode.util.collections"
local listing = require "lunode.repl.listing"
local rows = require "lunode.repl.tools.rows"
local sim_clients = require "lunode.repl.debugger.clients"
local sim_nodes = require "lunode.repl.debugger.nodes"

local M = {}

local PLAIN_SCRIPT = { views = function() return {} end, stores = function(stores) return stores end }
local HAS_ROWS = { store = true, db = true } -- among the views

---@class lunode.repl.sim_scopes
---@field applied integer?  the last log entry of the member whose replicated rows were read last; without a Raft log,
---  the event. Others may reset it
---@field private timeline lunode.repl.timeline
---@field private given table<table, table<string, true>>  the views that were used, by the globals of a node's life
---@field private writer table?  see `as_writer`
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.sim_scopes" }

local function member_for_rows(self, member, kind)
  if not kind.writing then
    return member, kind
  elseif self.writer then
    return self.writer.member, self.writer.kind
  end
  local driver = member.runtime.driver
  self.applied = driver and driver.applied or self.timeline.at
  return member, kind
end

local function plain_rows(node, prefix)
  local stores = sim_nodes.stores(node)
  local list = rows.list(PLAIN_SCRIPT, stores, prefix)
  if not stores[1] then
    listing.cut(list, ("the prompt sees no store of %s at this event"):format(node.name))
  end
  return list
end

---@param node lunode.sim.node
---@param prefix string?
---@return table[]
function methods:rows(node, prefix)
  if node:is_running() and node.waiting == "start" then
    return plain_rows(node, prefix)
  end
  local member, kind = sim_nodes.member(node, self.timeline.locked)
  if not member then
    return plain_rows(node, prefix)
  end
  member, kind = member_for_rows(self, member, kind)
  return rows.list(kind, member, prefix)
end

---@param node lunode.sim.node
---@param name any
---@return any
function methods:get(node, name)
  if name == "rows" then
    local node_name = node.name
    return function(prefix)
      self.timeline.touched = true
      return self:rows(self.timeline.world:get(node_name), prefix)
    end
  end
  local member, kind = sim_nodes.member(node, self.timeline.locked)
  if not member then
    return nil
  elseif HAS_ROWS[name] then
    member, kind = member_for_rows(self, member, kind)
  end
  local view = kind.views(member)[name]
  if view == nil and kind.calls and kind.calls(member)[name] then
    return sim_clients.member_call(self.timeline, node.name, name)
  elseif view ~= nil then
    self.given[node.env] = self.given[node.env] or {}
    self.given[node.env][name] = true
  end
  return view
end

---A variable of the node's script, which hides a name of `get`.
---@param node lunode.sim.node
---@param name any
---@return any
---@return boolean? is_local
function methods:variable(node, name)
  local is_scan = self.timeline.locked
  if is_scan and (self.given[node.env] or {})[name] then -- a search for it has failed already, and is slow
    return nil
  end
  return sim_nodes.variable(node, name, is_scan)
end

---These names and the script's variables.
---@param node lunode.sim.node
---@return table<string, any>
function methods:all(node)
  local values, member, kind = {}, sim_nodes.member(node)
  if member then
    collections.merge(values, kind.calls and kind.calls(member))
    collections.merge(values, kind.views(member))
    values.rows = self:get(node, "rows")
  end
  return collections.merge(values, sim_nodes.variables(node))
end

---In a handler that writes, calls a function for which all members have the rows that the handler sees.
---@param node lunode.sim.node  that runs the handler
---@param entries { first: integer, last: integer }  as `applied`; no call is made for the handler of another entry
---@param fn function
---@param ... any
---@return any result
function methods:as_writer(node, entries, fn, ...)
  local member, kind = sim_nodes.member(node, true)
  if not (member and kind.writing) then
    return nil
  end
  local writer, lowest, highest = kind.writing(member)
  local event = self.timeline.at + 1
  if not writer or math.max(lowest or event, entries.first) > math.min(highest or event, entries.last) then
    return nil
  end
  self.writer = { member = writer, kind = kind }
  local _ <close> = setmetatable({}, { __close = function() self.writer = nil end })
  return fn(...)
end

---@param timeline lunode.repl.timeline
---@return lunode.repl.sim_scopes
function M.new(timeline)
  return setmetatable({ timeline = timeline, given = setmetatable({}, { __mode = "k" }) }, metatable)
end

return M
