-- What a run includes beyond the tests of CI.
--
-- `./dev test --full` adds each scenario once. LUNODE_FULL=1 also has larger counts, which the specs choose themselves.

local collections = require "lunode.util.collections"

local M = { is_full = os.getenv "LUNODE_SCENARIOS" == "1" or os.getenv "LUNODE_FULL" == "1" }

---Returns an `it` or a `sim_it` whose tests exist only with --full.
---@param declare function
---@return function
function M.full_only(declare)
  return M.is_full and declare or function() end
end

---Returns the whole list with --full, and otherwise only the entries with these names.
---@generic T
---@param list T[]  names, or tables with a field `name`
---@param ... string
---@return T[]
function M.sample(list, ...)
  local by_name, sample = {}, {}
  for _, entry in ipairs(list) do
    by_name[type(entry) == "table" and entry.name or entry] = entry
  end
  for i, name in ipairs { ... } do
    sample[i] = assert(by_name[name], ("the list has no entry named %q"):format(name))
  end
  return M.is_full and list or sample
end

---Returns a `sim_it` that leaves the stream runs and the leak run to --full, because they repeat a test's body up to
---six times. It is for directed scenarios; the workloads and the examples always have those runs.
---@param sim_it function
---@return function
function M.directed(sim_it)
  return M.is_full and sim_it or function(name, options, body)
    if not body then
      options, body = {}, options
    end
    return sim_it(name, collections.merge({ streams = false, leaks = false }, options), body)
  end
end

return M
