-- Gives the histories of a plain `it` the warnings that sim_it has: empty, undecided, violated in vain, never checked.
-- They fail it, except for a verdict that `check` has returned: a plain test may expect that, and has no `allow`.

local clients = require "lunode.sim.checks.clients"
local collections = require "lunode.util.collections"
local decide = require "lunode.sim.history.decide"
local history_check = require "lunode.sim.checks.histories"
local warnings = require "lunode.sim.warnings"

local M = {}

---@type table<table, lunode.sim.warning_declaration>?  nil until the test records a history that has no world
local unchecked

-- A test that looks at the operations checks them by itself. The field moves behind `__index`, which notices that.
local function watch_operations(history)
  local operations, base = rawget(history, "operations"), getmetatable(history)
  if not operations then
    return
  end
  local rest = setmetatable({}, base) -- `base` is an earlier one of these if the test has replaced the field
  history.operations = nil
  setmetatable(history, { __name = base.__name, __index = function(_, key)
    if key ~= "operations" then
      return rest[key]
    elseif unchecked and clients.is_of_spec(debug.getinfo(2, "S").source) then
      unchecked[history] = nil
    end
    return operations
  end })
end

function M.begin_test()
  clients.note_helper(false)
  unchecked = nil
  collections.merge(decide.counts, { histories = 0, undecided = 0, violated = 0, empty = 0 })
  decide.unchecked_histories = setmetatable({}, { __newindex = function(_, history, warning)
    unchecked = unchecked or {}
    unchecked[history] = warning
    watch_operations(history)
  end })
end

---@return lunode.sim.warning[]
function M.end_test()
  if not unchecked then
    return {}
  end
  local list = history_check.warnings_of(decide.counts)
  local declarations = {}
  for _, declaration in pairs(unchecked) do
    declarations[declaration] = true
  end
  for declaration in pairs(declarations) do -- sorted below
    table.insert(list, warnings.make(declaration))
  end
  table.sort(list, function(a, b) return a.text < b.text end)
  return list
end

return M
