-- The one node that changes the map by itself: it takes in nodes that register, and ends moves whose target has all
-- slots. It is elected by a key in etcd that has its lease. Every change is a transaction that compares the map's
-- revision and that key: so one that stood still, and was replaced meanwhile, changes nothing any more.
local claims = require "lunode.groups.claims"
local collections = require "lunode.util.collections"
local json = require "lunode.json"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local maps = require "lunode.groups.map"
local replacement = require "lunode.groups.replacement"
local task = require "lunode.task"

local M = {}

local PAUSE = 1       -- seconds, after a failure
local GATHER = 0.1    -- seconds: what is told in that time is one change; longer where the map is large:
local MOST_SENT = 100 << 20 -- bytes a second that etcd sends to all groups, as each change is the whole map
local FIRST_MAP = 2   -- seconds that groups have to bring their map back, where etcd has lost it
local MOST_CHANGES = 500 -- at a time, as the node has other work, too

-- ---------------------------------------------------------------- what changes

-- The group that a part of a key stands for; nil: it is a replaced cluster's.
local function group_in(map, key)
  local name = key and key:match "^[^@]+"
  return name and maps.key_of(map, name) == key and name or nil
end

-- Nodes in the order in which they came, or numbers of groups would depend on names.
local function registered(map, rows)
  local list = {}
  for key, row in pairs(rows) do
    local group, id = key:match "^nodes/([^/]+)/([^/]+)$"
    group = group_in(map, group)
    if group then
      list[#list + 1] = { group = group, id = id, address = row.value, revision = row.mod_revision }
    end
  end
  table.sort(list, function(a, b) return a.revision < b.revision end)
  return list
end

local function reports_of(map, rows)
  local reports = {}
  for key, row in pairs(rows) do
    local group = group_in(map, key:match "^reports/(.+)$")
    local report = group and json.decode(row.value)
    reports[group or ""] = type(report) == "table" and report or nil
  end
  return reports
end

-- Who is a member of a group, as that says; nil: it says nothing, and whoever registers is one.
local function members_of(reports, group)
  local members = reports[group] and reports[group].members
  return members and collections.set_of(members)
end

-- Returns the map, and which groups have nodes.
local function take_in(map, rows, reports)
  local first_version, present, members = map.version, {}, {}
  for _, node in ipairs(registered(map, rows)) do
    local group = node.group
    present[group] = true
    if members[group] == nil then
      members[group] = members_of(reports, group) or false
    end
    if (not members[group] or members[group][node.id]) and map.version - first_version < MOST_CHANGES then
      local changed, err = maps.register(map, group, node.id, node.address)
      if err then
        logger.error("cannot register node %s of group %s: %s", node.id, group, err)
      end
      map = changed or map
    end
  end
  for _, name in ipairs(maps.names(map)) do
    for id in pairs(members[name] and map.groups[name].nodes or {}) do -- in any order, the result is the same
      map = members[name][id] and map or maps.forget_node(map, name, id)
    end
  end
  return map, present
end

local function progress_in(list, move)
  for _, told in ipairs(list or {}) do
    if told.id == move.id then
      return told
    end
  end
end

-- The target reports a move's progress. If it is dead or replaced, the source can end a cancelled move.
local function end_moves(map, reports)
  for _, move in ipairs(map.moves) do
    local told = progress_in(reports[move.to] and reports[move.to].moves, move)
      or progress_in(reports[move.from] and reports[move.from].cancelled, move)
    if told and (told.taken == move.last - move.first + 1 or told.ended) then
      map = maps.finish(map, move.id, told.taken)
    end
  end
  return map
end

---The map, with what has been told since.
---@param map lunode.groups.map
---@param rows table<string, {value: string, mod_revision: integer}>  by key, without the prefix
---@return lunode.groups.map  the same one where nothing is new
function M.plan(map, rows)
  map = replacement.plan(map, rows)
  local reports = reports_of(map, rows)
  local taken_in, present = take_in(claims.correct(map, reports), rows, reports)
  map = end_moves(taken_in, reports)
  for _, name in ipairs(maps.names(map)) do
    map = (present[name] or map.groups[name].waiting) and map or maps.forget_group(map, name)
  end
  return map
end

-- ---------------------------------------------------------------- one term

---@class lunode.groups.controller
---@field private topology lunode.groups.topology
---@field private elected string?    who controls, as far as is known here
---@field private seen boolean       whether that is known at all
---@field private try_at number?     when this node stands for election
---@field private worker lunode.task?
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.controller" }

-- Follows all that there is in etcd of this store.
local function follow(self, rows, on_change)
  local topology = self.topology
  local from = #topology.prefix + 1
  return topology.client:watch(topology.prefix, {
    on_reset = function(list)
      for key in pairs(rows) do
        rows[key] = nil
      end
      for _, row in ipairs(list) do
        rows[row.key:sub(from)] = row
      end
      on_change()
    end,
    on_events = function(events)
      for _, event in ipairs(events) do
        local key = event.key:sub(from)
        if not rows[key] or rows[key].mod_revision < event.mod_revision then
          rows[key] = event.value and event or nil
        end
      end
      on_change()
    end,
  })
end

-- The map to go on from, or nil and why not.
local function current_map(self, rows, since)
  local known, row = self.topology.host.map(), rows.map
  local map, err
  if row then
    map, err = maps.decode(row.value)
  elseif known.version == 0 and loop.now() - since >= FIRST_MAP then
    map = maps.with(maps.new(self.topology.name), { id = ("%016x"):format(loop.random(0, math.maxinteger)) })
  end
  if map and map.version < known.version then
    return nil -- the topology brings the newer one back
  end
  return map, err
end

-- Returns false where another one controls.
local function change(self, rows, map, lease)
  local topology = self.topology
  local key, text, before = topology.prefix .. "map", maps.encode(map), rows.map
  local err, result = topology.client:txn {
    compare = {
      { key = key, mod_revision = before and before.mod_revision or 0 },
      { key = key .. "/controller", lease = lease },
    },
    success = { { put = key, value = text } },
    failure = { { get = key .. "/controller" } },
  }
  if err then
    task.sleep(PAUSE)
  elseif result.succeeded then
    if rows.map == before then -- otherwise the watch has overtaken the reply, possibly with a later change
      rows.map = { value = text, mod_revision = result.revision }
    end
  else
    local controller = result.responses[1]
    return controller and controller.lease == lease.id
  end
  return true
end

-- How long to gather what is told before the next change.
local function pause_after(row, map)
  local groups = 0
  for _ in pairs(map and map.groups or {}) do
    groups = groups + 1
  end
  return math.max(GATHER, (row and #row.value or 0) * groups / MOST_SENT)
end

local function control(self, lease)
  local rows, since, is_dirty, read = {}, loop.now(), true, false
  local changed = task.event()
  local watch = follow(self, rows, function()
    is_dirty, read = true, true
    changed:resolve()
  end)
  logger.info("groups: this node is now the controller of %s", self.topology.name)
  while self.topology.office and lease == self.topology.office.lease do
    changed = task.event()
    if read and is_dirty then
      is_dirty = false
      local map, err = current_map(self, rows, since)
      local planned = map and M.plan(map, rows)
      if err then
        logger.error("cannot update the map in etcd: %s", err)
      elseif planned ~= map or planned and not rows.map then
        is_dirty = true -- there may be more, or it has failed
        if not change(self, rows, planned, lease) then
          break
        end
      end
      task.sleep(pause_after(rows.map, planned))
    else
      changed:wait(PAUSE)
      is_dirty = is_dirty or not rows.map
    end
  end
  watch:close()
  logger.info "groups: this node is no longer the controller"
end

-- ---------------------------------------------------------------- the election

local function own_name(self)
  return self.topology.host.group .. "/" .. self.topology.host.id
end

local function stand(self)
  local topology = self.topology
  local key, lease = topology.prefix .. "map/controller", topology.office.lease
  local err, result = topology.client:txn {
    compare = { { key = key, absent = true } },
    success = { { put = key, value = own_name(self), lease = lease } },
    failure = { { get = key } },
  }
  local winner = not err and not result.succeeded and result.responses[1]
  if not err and (result.succeeded or winner and winner.lease == lease.id) then
    control(self, lease)
  end
  self.try_at = loop.now() + PAUSE + loop.random(0, 1000) / 1000
  self.worker = nil
end

---A watch has seen who controls.
---@param who string?
function methods:was_seen(who)
  self.elected, self.seen = who, true
end

---To be called several times in an election timeout, where this node leads its group.
function methods:tick()
  -- This node may have been elected by a transaction whose reply was lost; standing again finds that out.
  local is_taken = self.elected and self.elected ~= own_name(self)
  if self.worker or is_taken or not self.seen or not self.topology.office.lease then
    self.try_at = nil
  elseif not self.try_at then
    self.try_at = loop.now() + loop.random(0, 500) / 1000 -- not all at the same time
  elseif loop.now() >= self.try_at then
    self.worker = task.spawn(stand, self)
  end
end

---@param topology lunode.groups.topology
---@return lunode.groups.controller
function M.new(topology)
  return setmetatable({ topology = topology, elected = nil, seen = false, try_at = nil, worker = nil }, metatable)
end

function methods:close()
  if self.worker then
    self.worker:cancel()
  end
end

return M
