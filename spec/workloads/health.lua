-- Two properties that the workloads of kv, of services and of repair share: a cluster that reports healthy makes
-- progress, and no repair removes the last copy of an acknowledged write.

local sim_store = require "lunode.sim.os.store"

local M = {}

M.SETTLE = 8 -- seconds in which members notice a fault: longer than a sync may take, and a repair waits

local methods = {}
local metatable = { __index = methods, __name = "spec.workloads.health" }

-- ---------------------------------------------------------------- acknowledged writes

-- An entry may be acknowledged as soon as one member has applied it, so no other entry may ever take its index.
local function check_entry(self, driver, entry)
  local terms = self.terms[driver.storage.group] or {}
  self.terms[driver.storage.group], terms[entry.index] = terms, terms[entry.index] or entry.term
  if terms[entry.index] ~= entry.term and not self.may_lose_entries then
    self.violation = ("a leader lacks an acknowledged write: entry %d was replaced"):format(entry.index)
  end
end

-- A member cannot know whether its copy of a row is the last right one, so it must keep any that a repair makes wrong.
local function check_repair(self, state)
  local wrong, storage = self.wrong, state.storage
  local old = state.copies.receiving.store:get(wrong.row) == wrong.value and state.store:get(wrong.row)
  if old and old ~= wrong.value and not storage:note "set aside" and not self.has_kept[state.options.id] then
    self.violation = "a repair has copied a wrong row, and deleted the right one"
  end
  self.has_kept[state.options.id] = self.has_kept[state.options.id] or storage:note "set aside"
end

local function observe(self, state)
  local driver, was_applied, installed = state.applier.position, state.was_applied, state.installed
  function state.was_applied(_, entry)
    if driver.health.member then -- a restored backup starts another history
      check_entry(self, driver, entry)
    end
    return was_applied(state, entry)
  end
  function state.installed(_, meta)
    check_entry(self, driver, meta)
    if self.wrong and (driver.repair.is_running or driver.health:is_diverged()) then
      check_repair(self, state)
    end
    return installed(state, meta)
  end
end

---Observes the members that start from now on. Set `may_lose_entries` after a fault that no protocol survives.
---@param world lunode.sim.world
function M.watch(world)
  local self = setmetatable({ world = world, drivers = {}, terms = {}, has_kept = {} }, metatable)
  world:on_load(function(node, name, module)
    local open = name == "lunode.raft.storage.data" and module.open
    if open then
      function module.open(parts)
        local state, err, code, reason = open(parts)
        if state then
          self.drivers[node.name] = parts.applier.position -- which is the driver
          observe(self, state)
        end
        return state, err, code, reason
      end
    end
  end)
  world:on_crash(function(node)
    self.drivers[node.name] = nil
  end)
  world:always("acknowledged writes are kept", function()
    return not self.violation, self.violation
  end)
  return self
end

---Changes a row of one member without a checksum noticing.
function methods:falsify(store, row, value)
  self.wrong = { row = row, value = value }
    self.world.checks.replicas = nil -- the simulator would report the row itself
  sim_store.corrupt(store, row, value)
end

-- ---------------------------------------------------------------- progress

local function is_healthy(self, names)
  for _, name in ipairs(names) do
    local driver = self.drivers[name]
    -- A member whose loop waits for a hung disk, as when it creates a store, answers no health check either.
    local is_blocked = driver and self.world:get(name).loop.free_at > self.world.now + M.SETTLE
    if not driver or is_blocked or driver.closed or not driver:leader() or driver.health:problem() then
      return false
    end
  end
  return true
end

---If all members report that they are healthy, each of them must take a write.
---@param names string[]
---@param write fun(name: string): any  runs the world, and returns whether the write was acknowledged
function methods:check_progress(names, write)
  for _, name in ipairs(names) do
    if is_healthy(self, names) and not write(name) then
      self.world:run(M.SETTLE) -- a member notices a stalled disk only after it has written
      assert(not is_healthy(self, names) or write(name), "a healthy cluster takes no writes")
    end
  end
end

---In some seeds, does the same under a fault that lasts. Those of world:explore end before a member would report them.
function methods:check_lasting_fault(names, write)
  local rng, others = self.world:stream "lasting fault", { table.unpack(names) }
  if names[2] and rng:chance(0.3) then
    local victim = { table.remove(others, rng:integer(1, #others)) }
    local fault = self.world:fault(rng:pick {
      { kind = "disk_stall", nodes = victim, duration = 1000 }, { kind = "disk_enospc", nodes = victim },
      { kind = "one_way", from = others, to = victim }, { kind = "one_way", from = victim, to = others },
    })
    self:check_progress(names, write)
    fault:stop()
  end
end

return M
