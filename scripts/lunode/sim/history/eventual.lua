-- Checkers that need no order of operations: unique ids, and sets and counters that converge.

local anomaly = require "lunode.sim.history.anomaly"
local collections = require "lunode.util.collections"
local values = require "lunode.sim.history.values"

local M = {}

---@type lunode.sim.history.checker
M.unique_ids = {
  find = function(ops)
    local intern, first = values.interner(), {}
    for _, op in ipairs(ops) do
      if op.status == "ok" then
        local id = intern(op.result)
        if op.result == nil then
          return anomaly.new("malformed result", "The call returned no id", { op })
        elseif first[id] then
          return anomaly.new("duplicate", "Two calls returned the id %s", { op, first[id] }, op.result)
        end
        first[id] = op
      end
    end
  end,
}

local function by_element(adds)
  local writers = {}
  for i = #adds, 1, -1 do
    writers[adds[i].args[1]] = adds[i]
  end
  return writers
end

local function check_elements(read, elements, writers, last_read)
  for _, element in ipairs(elements) do
    local add = writers[element]
    local found = anomaly.of_origin(read, add, element)
    if found then
      return found
    elseif last_read[add] == read then
      return anomaly.new("duplicate", "The result has %s twice", { read }, element)
    end
    last_read[add] = read
  end
end

---@param write string  the operation that adds its argument, which is unique within its key
---@param expected string  what a read returns
---@param elements_of fun(result: any): any[]?
---@return lunode.sim.history.checker
local function growing_set(write, expected, elements_of)
  local function find(ops)
    local adds_of, writers = anomaly.by_key(ops, write), {}
    local last_read = {} -- by write
    for _, op in ipairs(ops) do
      if op.name == "read" and op.status == "ok" then
        local adds, elements = adds_of(op.key), elements_of(op.result)
        if not elements then
          return anomaly.new("malformed result", "A read must return " .. expected, { op })
        end
        writers[adds] = writers[adds] or by_element(adds)
        local found = check_elements(op, elements, writers[adds], last_read)
        if found then
          return found
        end
      end
    end
  end

  local function lacks()
    local sets = {}
    return function(read, add)
      sets[read] = sets[read] or collections.set_of(elements_of(read.result) or {})
      return not sets[read][add.args[1]]
    end
  end

  local function converge(ops, keys)
    local adds_of, is_missing = anomaly.by_key(ops, write), lacks()
    for _, views in ipairs(keys) do
      for _, add in ipairs(adds_of(views[1][1].key)) do
        local with, without
        for _, view in ipairs(views) do
          local read = view[1]
          if is_missing(read, add) then
            without = without or add.call < read.call and read
          else
            with = with or read
          end
        end
        if without and add.status == "ok" then
          return anomaly.new("lost write", "The write of %s was acknowledged, but a final read lacks it",
            { without, add, with }, add.args[1])
        elseif without and with then
          return anomaly.new("divergence", "One final read has %s, and another lacks it", { without, add, with },
            add.args[1])
        end
      end
    end
  end

  return { find = find, converge = converge, lacks = lacks }
end

local function as_list(result)
  return values.is_list(result) and result or nil
end

M.broadcast = growing_set("broadcast", "a list", as_list)
M.set = growing_set("add", "a list", as_list)

-- The amounts of a key are distinct powers of 2, or of -2 with decrements, so a sum is the set of the amounts in it.
local function powers_of(base)
  return function(result)
    local sum, amounts, amount = math.type(result) and math.tointeger(result), {}, 1
    if not sum or base > 0 and sum < 0 then
      return nil
    end
    while sum ~= 0 do
      amounts[#amounts + 1] = sum & 1 == 1 and amount or nil
      sum, amount = (sum & ~1) // base, amount * base
    end
    return amounts
  end
end

M.counter = growing_set("add", "a non-negative integer", powers_of(2))
M.pn_counter = growing_set("add", "an integer", powers_of(-2))

return M
