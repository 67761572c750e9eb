-- One dataset of one size on both servers: loads it, churns it, and measures its cases.
local median = require "bench.common.median"
local template = require "bench.scaling.template"

local M = {}

local ELEMENTS = 10000 -- small keys are so many that they have this number of elements together
local ROUND = 1000 -- commands at most
local SLOW = 0.3 -- seconds of a round that is not repeated
local BATCH = 500 -- elements that one command adds or removes
local FIRST = 10000000 -- all elements have numbers of eight digits, so that their names sort as the numbers do
local STRIDE = 611953 -- a prime: its multiples reach every position of a key once

---@class bench.scaling.workload
---@field dataset bench.scaling.dataset
---@field servers bench.scaling.server[]
---@field keys bench.scaling.key[]
---@field size integer
local methods = {}
local metatable = { __index = methods, __name = "bench.scaling.workload" }

---@param dataset bench.scaling.dataset
---@param size integer
---@param servers bench.scaling.server[]
---@return bench.scaling.workload
function M.new(dataset, size, servers)
  local keys = {}
  for i = 1, dataset.is_flat and 1 or math.max(ELEMENTS // size, 1) do
    keys[i] = { name = "key" .. i, small = "small" .. i, first = FIRST - size, size = size }
  end
  return setmetatable({ dataset = dataset, servers = servers, keys = keys, size = size }, metatable)
end

local function append(list, more)
  return table.move(more, 1, #more, #list + 1, list)
end

local function run_on_all(self, commands)
  for _, server in ipairs(self.servers) do
    server:run(commands)
  end
end

-- Applies templates to as many elements as each key has, which moves the key on to the next numbers.
local function slide(self, keys, texts)
  local commands = {}
  for _, key in ipairs(keys) do
    for index = 0, key.size - 1, BATCH do
      for _, text in ipairs(texts) do
        append(commands, template.batch(text, key, index, math.min(BATCH, key.size - index)))
      end
      if #commands >= 20 then
        run_on_all(self, commands)
        commands = {}
      end
    end
    key.first = key.first + key.size
  end
  run_on_all(self, commands)
end

local function run_for_each(self, keys, texts)
  local commands = {}
  for _, key in ipairs(keys) do
    for _, text in ipairs(texts) do
      append(commands, template.batch(text, key, 0, 1))
    end
  end
  run_on_all(self, commands)
end

-- The CPU time of each server for an element, background work included.
local function measure_bulk(self, work)
  local times = {}
  for i, server in ipairs(self.servers) do
    times[i] = server:idle_cpu()
  end
  work()
  for i, server in ipairs(self.servers) do
    server:settle()
    times[i] = (server:idle_cpu() - times[i]) / (#self.keys * self.size)
  end
  return times
end

---Creates the keys.
---@return number[] seconds  of CPU for an element, by server
function methods:load()
  local smalls = {}
  for i, key in ipairs(self.dataset.is_flat and {} or self.keys) do
    smalls[i] = { name = key.small, small = key.small, first = FIRST - 10, size = 10 }
  end
  run_for_each(self, smalls, self.dataset.create or {})
  slide(self, smalls, self.dataset.add)
  run_for_each(self, self.keys, self.dataset.create or {})
  return measure_bulk(self, function()
    slide(self, self.keys, self.dataset.add)
  end)
end

---Replaces every element, the oldest first.
---@return number[] seconds  of CPU for an element, by server
function methods:churn()
  local dataset = self.dataset
  local texts = append(append(append({}, dataset.add), dataset.update or {}), dataset.remove or {})
  return measure_bulk(self, function()
    slide(self, self.keys, texts)
  end)
end

-- Runs each template for all elements; an element remembers its last reply.
local function run_templates(server, texts, elements)
  for _, text in ipairs(texts) do
    local commands = {}
    for i, element in ipairs(elements) do
      commands[i] = template.command(text, element)
    end
    for i, reply in ipairs(server:run(commands)) do
      elements[i].reply = reply
    end
  end
end

-- Runs a case `count` times on each server. Returns the CPU time of a command by server, and that of the whole round.
local function run_round(self, case, count)
  local keys, elements, times, start, total = self.keys, {}, {}, math.random(0, self.size - 1), 0
  for i = 0, count - 1 do
    local rank = (start + i * STRIDE) % self.size
    elements[i + 1] = { key = keys[i % #keys + 1], index = i // #keys, rank = rank, count = 1 }
  end
  for i, server in ipairs(self.servers) do
    local began = server:idle_cpu()
    run_templates(server, case.before or {}, elements)
    local before = case.before and server:idle_cpu() or began
    run_templates(server, { case[1] }, elements)
    local after = server:idle_cpu()
    run_templates(server, case.after or {}, elements)
    times[i], total = (after - before) / count, total + (case.after and server:idle_cpu() or after) - began
  end
  for _, element in ipairs(case.slides and elements or {}) do
    element.key.first = element.key.first + 1
  end
  return times, total
end

---Reads each key once, and some elements singly: after a restart that has lunode fill its row cache.
function methods:warm()
  run_round(self, { self.dataset.lookup or "PING" }, ROUND)
  run_for_each(self, self.keys, { self.dataset.read })
end

---Runs a case in rounds of growing size until the budget is spent.
---@param case bench.scaling.case
---@param budget number  seconds of CPU, of both servers together
---@return number[] seconds  of CPU for a command, by server: the median of the largest rounds
function methods:measure(case, budget)
  local largest = math.min(ROUND, #self.keys * self.size // (self.dataset.is_flat and 1 or 10))
  local count, rounds, spent, samples = 1, 0, 0, { {}, {} }
  self.servers[1]:settle()
  repeat
    local times, total = run_round(self, case, count)
    rounds, spent = rounds + 1, spent + total
    for i, time in ipairs(times) do
      samples[i][#samples[i] + 1] = time > 0 and time or nil -- the kernel may not have counted it yet
    end
    if count < largest and total * 10 < 2 * budget then
      count, rounds, spent, samples = math.min(count * 10, largest), 0, 0, { {}, {} }
    end
    -- One round may have paid for filling a cache, or for a flush.
  until spent >= budget and (rounds > 2 or count == 1 and total > SLOW) and samples[1][1] and samples[2][1]
  return { median(samples[1]), median(samples[2]) }
end

return M
