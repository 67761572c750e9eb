-- A node in the eyes of lunode.groups.topology: who leads, and how far moves to this group are.
local admissions = require "lunode.groups.admission"
local claims = require "lunode.groups.claims"
local json = require "lunode.json"
local leaders_of_groups = require "lunode.groups.leaders"
local topologies = require "lunode.groups.topology"

local M = {}

local SILENT = 3 -- election timeouts after which clients are no longer sent to a member

-- How many slots of a move are here, and whether it has ended before all are.
local function progress(groups, move)
  local taken, is_busy = 0, false
  for at = move.first, move.last do
    local part = groups.ownership.parts[at]
    local is_of_move = part and (part.move == move.id or not move.from)
    taken = taken + (is_of_move and part.state == "here" and 1 or 0)
    is_busy = is_busy or is_of_move and part.state == "arriving"
  end
  -- The group has to agree that it is cancelled before it takes no more.
  return { id = move.id, taken = taken, ended = move.cancelled and not is_busy and groups.text == nil or nil }
end

---@param groups lunode.groups.place
---@return {id: integer, taken: integer, ended: boolean?}[]  of the moves to this group
function M.moves(groups)
  local moves = {}
  for _, move in ipairs(groups.map.moves) do
    moves[#moves + 1] = move.to == groups.name and move.replaced ~= groups.name and progress(groups, move) or nil
  end
  return moves
end

-- The cancelled moves from this group that have ended here: no slot is in doubt, and no further one can leave.
local function cancelled(groups)
  local list = {}
  for _, move in ipairs(groups.text == nil and groups.map.moves or {}) do
    if move.cancelled and move.from == groups.name and move.replaced ~= groups.name then
      local taken, ended = 0, true
      for at = move.first, move.last do
        local part = groups.ownership.parts[at]
        taken = taken + (part and part.state == "gone" and part.move == move.id and 1 or 0)
        ended = ended and part ~= nil and part.state ~= "leaving"
      end
      list[#list + 1] = ended and { id = move.id, taken = taken, ended = true } or nil
    end
  end
  return list[1] and list or nil
end

---The members that the leader has not heard from for a while. REQUIRES: this member leads.
---@param driver lunode.raft.driver
---@return string[] ids
function M.members_down(driver)
  local ids = {}
  for _, peer in ipairs(driver:status().peers) do
    ids[#ids + 1] = peer.silent_for > SILENT * driver:election_timeout() and peer.id or nil
  end
  return ids
end

-- Progress is coarse because every change is sent to all groups.
local function health_of(groups, driver)
  local down, moves, sizes = M.members_down(driver), {}, {}
  for _, move in ipairs(groups.map.moves) do
    sizes[move.id] = move.from and move.last - move.first + 1
  end
  for _, move in ipairs(M.moves(groups)) do
    local percent = sizes[move.id] and 10 * move.taken // sizes[move.id] * 10 or 0
    moves[#moves + 1] = percent > 0 and { id = move.id, percent = percent } or nil
  end
  groups.down = table.concat(down, " ")
  return { down = down[1] and down or nil, blocked = groups.moves.trouble, moves = moves[1] and moves or nil }
end

---@param groups lunode.groups.place
---@param driver lunode.raft.driver  of this member
---@param given lunode.groups.topology_options
---@return lunode.groups.topology
function M.start(groups, driver, given)
  local topology = topologies.start({
    id = driver.id, group = groups.name,
    leads = function()
      return groups:leads()
    end,
    -- A group registers once its log has a map. So a listed group whose log has none has lost its data.
    address = function()
      return groups.number and groups:own_address()
    end,
    map = function()
      return groups.map
    end,
    health = function()
      return health_of(groups, driver)
    end,
    is_fenced = function()
      return groups.is_fenced
    end,
    release_address = function()
      local own = driver:config().members[driver.id]
      if own and groups.releases and groups.releases.store.kind then
        return own.address
      end
    end,
    report = function()
      local report = claims.of(groups)
      report.members, report.moves, report.cancelled = driver:config().ids, M.moves(groups), cancelled(groups)
      return json.encode(report)
    end,
    take = function(map, leaders)
      groups:set_map(map, leaders)
    end,
  }, given)
  topology.admission = admissions.new(groups, driver, topology)
  topology.sharing = leaders_of_groups.new(groups, driver, topology)
  return topology
end

return M
