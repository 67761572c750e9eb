-- Defines the rows of the table in docs/internals/guarantees.md, with one test for each kind of node.
--
--   local rows = require "spec.guarantees.rows"
--   rows.simulated(sim_it, "a power failure", { all = function(cluster) cluster:launch() … end })
--   rows.real(it, "replacing a member", { clustered = function(cluster) … end, standalone = "It has no members." })
--
-- A cell is a scenario, or a sentence that says why the row cannot apply. A kind takes the first cell that exists of:
-- its name, "standalone" or "clustered", and "all". Without one, its test fails. A scenario gets a cluster (see
-- cluster.lua) whose members have not been started.

local kinds = require "spec.guarantees.kinds"
local real = require "spec.guarantees.real"
local simulated = require "spec.guarantees.simulated"
local tier = require "spec.support.tier"

local M = {}

---The rows of the spec files that this process has loaded: { name, cells }, with the cells in the order of the kinds.
M.defined = {}

---The columns.
M.kinds = { table.unpack(kinds) }
table.insert(M.kinds, 6, kinds.table_machine)

M.NO_MEMBERS = "A standalone node has no other members."

local function cell_of(given, kind)
  return given[kind.name] or given[kind.size == 1 and "standalone" or "clustered"] or given.all or false
end

local function define(name, given, test)
  local cells, known = {}, { all = true, standalone = true, clustered = true }
  for i, kind in ipairs(M.kinds) do
    known[kind.name] = true
    cells[i] = cell_of(given, kind)
    if type(cells[i]) ~= "string" then
      test(("%s: %s"):format(name, kind.name), kind, cells[i] or function()
        error "the cell is empty: give it a scenario, or the reason why it cannot apply"
      end)
    end
  end
  for key in pairs(given) do
    assert(known[key], "there is no kind " .. key)
  end
  M.defined[#M.defined + 1] = { name = name, cells = cells }
end

-- Real clusters are costly. So those that share a row's scenario take turns, row by row, and only --full runs them all.
-- Each row has one custom cluster, and one of kv or of a service.
local function left_to_full(cells)
  local custom, built_in, left = {}, {}, {}
  for _, kind in ipairs(M.kinds) do
    if kind.size > 1 and not cells[kind.name] and type(cell_of(cells, kind)) == "function" then
      table.insert((kind.family == "custom" or kind.family == "driver") and custom or built_in, kind)
    end
  end
  for _, sharing in ipairs { custom, built_in } do
    for i, kind in ipairs(sharing) do
      left[kind] = i ~= #M.defined % #sharing + 1
    end
  end
  return left
end

function M.real(it, name, cells)
  local left = left_to_full(cells)
  define(name, cells, function(title, kind, scenario)
    local declare = left[kind] and tier.full_only(it) or it
    declare(title, function()
      real.new(kind):run(scenario)
    end)
  end)
end

---@param seeds? integer  (default 1; ten times as many with LUNODE_FULL)
function M.simulated(sim_it, name, cells, seeds)
  define(name, cells, function(title, kind, scenario)
    sim_it(title, { seeds = seeds or 1 }, function(world)
      simulated.new(kind, world):run(scenario)
    end)
  end)
end

return M
