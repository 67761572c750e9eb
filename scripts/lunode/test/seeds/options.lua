-- The options of `sim_it` and `real_it`, and the seeds that they and the command line select.

local fields = require "lunode.sim.fields"
local options_of_run = require "lunode.test.options"

local M = {}

M.DEFAULT_SEEDS = 10

---The options of `sim_it` and `real_it`.
---@class lunode.test.sim_options
---@field seeds? integer|integer[]  number of seeds (default 10), or a list of them; --seeds and --seed override it
---@field full? integer  number of seeds with LUNODE_FULL=1 (default: ten times as many)
---@field world? lunode.sim.options  options for sim.new; `seed` is the first seed (default 1)
---@field streams? boolean  false skips the stream runs (default true)
---@field leaks? boolean  false skips the leak run (default true)
---@field strict? boolean  false makes it only a warning that the test checks too little; a defect still fails it
---  (default true)
---@field pedantic? boolean  advice fails the test too
---@field allow? string[]  Lua patterns for the findings that do not fail the test; a failure prints its pattern

---@param options lunode.test.sim_options
---@return integer  the number of seeds without the command line
function M.declared_count(options)
  local seeds = options.seeds or M.DEFAULT_SEEDS
  if type(seeds) == "table" then
    return #seeds
  end
  return seeds
end

---@param options lunode.test.sim_options
---@return fun(index: integer): integer seed_at  the index starts at 0
---@return integer count
function M.seeds(options)
  local run, seeds = options_of_run, options.seeds or M.DEFAULT_SEEDS
  local first = run.seed or run.first_seed or (options.world or {}).seed or 1
  if type(seeds) == "table" and not (run.seed or run.seeds) then
    return function(index) return seeds[index + 1] end, #seeds
  elseif type(seeds) == "number" and os.getenv "LUNODE_FULL" == "1" then
    seeds = options.full or (10 * seeds)
  end
  if run.seed then
    seeds = 1
  elseif run.seeds then
    seeds = run.seeds
  elseif run.share then
    seeds = math.maxinteger
  end
  return function(index) return first + index end, seeds --[[@as integer]]
end

local function is_integer(value)
  return math.type(value) == "integer"
end

local function is_pattern(value)
  return type(value) == "string" and pcall(string.find, value, value)
end

local function is_list_of(list, is_valid)
  local count = 0
  for _ in pairs(type(list) == "table" and list or {}) do
    count = count + 1
    if not is_valid(list[count]) then
      return false
    end
  end
  return type(list) == "table"
end

---Raises an error at the spec's line if the arguments of a test are wrong.
---@param name any
---@param options any
---@param fn any
---@param what "sim_it"|"real_it"
function M.check(name, options, fn, what)
  if type(name) ~= "string" then
    error(("%s: expected a name, got a %s"):format(what, type(name)), 4)
  elseif type(fn) ~= "function" then
    error(("%s: expected a function that takes the world, got a %s"):format(what, type(fn)), 4)
  elseif type(options) ~= "table" then
    error(("%s: options must be a table, got a %s"):format(what, type(options)), 4)
  end
  fields.check(what, options, fields.set "seeds full world streams leaks strict pedantic allow", 4)
  local is_list = type(options.seeds) == "table" and options.seeds[1] ~= nil
  if is_list and not is_list_of(options.seeds, is_integer) or not is_integer((options.world or {}).seed or 1) then
    error(what .. ": each seed must be an integer", 4)
  elseif type(options.strict or false) ~= "boolean" or not is_list_of(options.allow or {}, is_pattern) then
    error(what .. ": strict must be a boolean, and allow a list of Lua patterns", 4)
  end
  for _, key in ipairs { "pedantic", "streams", "leaks" } do
    if type(options[key] or false) ~= "boolean" then
      error(("%s: %s must be true or false, got %s"):format(what, key, tostring(options[key])), 4)
    end
  end
  for _, key in ipairs { "full", not is_list and "seeds" or nil } do
    local count = options[key]
    if count ~= nil and (math.type(count) ~= "integer" or count < 1) then
      error(("%s: %s must be a whole number, at least 1, got %s"):format(what, key, tostring(count)), 4)
    end
  end
end

return M
