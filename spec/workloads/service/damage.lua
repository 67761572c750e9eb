-- Faults of the workload that destroy synced data. A seed has at most one kind, on one host of a group that has a sound
-- majority without it.

local msgpack = require "lunode.msgpack"
local operator = require "spec.workloads.service.operator"

local M = {}

local EXPLORED = { read_error = true, bit_rot = true, disk_lost = true, file_cut = true, file_lost = true }

local function is_running(host)
  return host.member and not host.member.closed and host.member.driver.core
end

-- A cluster cannot replace an initial member before its first start, which needs all of them.
local function is_bootstrapped(run, host)
  for _, other in ipairs(run.deployment:members(host.group)) do
    if is_running(other) and is_running(other).log.last > 0 then
      return true
    end
  end
  return false
end

-- Calls `fn` now and then during the load, from a random time on, until it returns true.
local function attempt(run, interval, fn)
  local world = run.world
  local function try()
    if world.now < run.ends and not fn() then
      world:at(world.now + interval, try)
    end
  end
  world:at(run.rng:between(world.now + 1, run.ends - 3), try)
end

-- Calls `fn` whenever the host begins to send a snapshot.
local function on_snapshot(world, host, fn)
  world:on_load(function(node, name, module)
    local new = node == host.node and name == "lunode.raft.storage.store_snapshots" and module.new
    if new then
      function module.new(...)
        local snapshots = new(...)
        local source = snapshots.source
        function snapshots.source(...)
          fn()
          return source(...)
        end
        return snapshots
      end
    end
  end)
end

-- One row changes without a checksum noticing, and the operator verifies the members until that is found.
local function corrupt_silently(run)
  local host, key = run.rng:pick(run.deployment:members()), run.rng:pick(run.keys)
  local world, verifies_at, is_copied = run.world, 0, false
  on_snapshot(world, host, function() -- nobody knows that its receiver has the row, so that member may serve it
    is_copied = is_copied or host.has_bad_disk and not host.member.driver.health.causes.outvoted
  end)
  attempt(run, 0.01, function()
    local machine = is_running(host) and host.member.machine
    local row = machine and machine:prefix(key) .. key .. ".seal"
    if not host.has_bad_disk and row and machine.store:get(row) then
      host.has_bad_disk = true
      run.health:falsify(machine.store, row, msgpack.encode "corrupt")
    elseif host.has_bad_disk and machine and host.member.driver.health.causes.outvoted then
      run.journal.exposed_seals.corrupt = not is_copied and world.now or nil
      world:sometimes("a corrupt member is found", true)
      operator.change(run, "transfer", host) -- it must not lead, even on request
      return true
    elseif host.has_bad_disk and world.now >= verifies_at then
      verifies_at = world.now + 1
      operator.verify(run, host.group, function() end)
    end
  end)
end

-- No protocol survives it if a member forgets a vote or an entry that a majority depends on. None does while all other
-- members follow one leader, and have synced all that this follower has. `config_index` is needed while the
-- membership may change.
local function is_dispensable(run, host, config_index)
  local own = is_running(host)
  if not own or own.role ~= "follower" or not own.leader then
    return false
  end
  for _, other in ipairs(run.deployment:members(host.group)) do
    local core = is_running(other)
    if not core or core.term ~= own.term or core.leader ~= own.leader
      or config_index and core.config_index ~= config_index
      or other ~= host and (core.log.persisted < own.log.last or core.log:term(own.log.last) ~= own.term) then
      return false
    end
  end
  return true
end

local function restart_with(world, host, copy)
  local fault = world:fault { kind = "disk_rollback", nodes = { host.name } }
  fault.parts[host.node], host.has_bad_disk = copy, true
  fault:stop()
  world:sometimes("a member returns with an older disk", true)
end

local function roll_back(run)
  local world, host, copy, config_index, not_before = run.world, nil, nil, nil, nil
  attempt(run, 0.005, function()
    host = (copy or host and host.has_bad_disk) and host or run.rng:pick(run.deployment:members())
    if not copy and is_running(host) and is_running(host).role == "follower" then
      copy, config_index = host.node.disk:copy(), host.member.driver.core.config_index
      not_before = world.now + run.rng:spread(0.05, 1)
    elseif copy and is_running(host) and is_running(host).config_index > config_index then
      copy = nil
    elseif copy and world.now >= not_before and is_dispensable(run, host, config_index) then
      restart_with(world, host, copy)
      copy = nil
    end
  end)
end

---Rolls back a follower after the faults. During them, a new leader soon forgets what the follower has acknowledged.
---@param serve fun()  writes and reads through each member
function M.roll_back_at_rest(run, serve)
  for _, host in ipairs(run.damage == "rollback" and run.deployment:members() or {}) do
    local core = is_running(host)
    if core and core.role == "follower" then
      local copy = host.node.disk:copy()
      serve()
      if run.world:run_until(function() return is_dispensable(run, host) end, 1) then
        restart_with(run.world, host, copy)
        serve()
      end
      return
    end
  end
end

local function metadata_file(host)
  return (host.node.disk.files or {})["data/METADATA"] or ""
end

-- Several faults can destroy both copies of the metadata before the member restores either, and its identity with them.
local function check_identity(host, earlier_file)
  local file, store = metadata_file(host), host.node.disk.journals.data
  host.damaged_file = #file < #earlier_file and file or host.damaged_file
  host.has_lost_identity = host.has_lost_identity or file == host.damaged_file and not (store and store.records[1])
end

---Draws the kind of damage, if any, into `run.damage`.
---@return string[]? also  for world:explore
function M.draw(run)
  local deployment, world = run.deployment, run.world
  local kind = run.rng:pick {
    "read_error", "bit_rot", "disk_lost", "file_cut", "file_lost", "silent", "silent", "rollback", "rollback",
  }
  for _, group in ipairs(deployment.group_names) do
    kind = #deployment:members(group) >= 3 and kind
  end
  -- A move would copy a corrupt row that is not found yet to all members of another group.
  run.damage = run.rng:chance(0.7) and (kind ~= "silent" or not deployment.groups) and kind or nil
  if run.damage == "silent" then
    corrupt_silently(run)
  elseif run.damage == "rollback" then
    roll_back(run)
  elseif run.damage then
    local fault = world.fault
    function world.fault(_, options)
      local host = EXPLORED[options.kind] and deployment.hosts[options.nodes[1].name]
      if host and options.kind ~= "read_error" and not is_bootstrapped(run, host) then
        return fault(world, { kind = "reset", id = options.id, nodes = options.nodes })
      elseif host then
        host.has_bad_disk = true
        local earlier_file = metadata_file(host)
        local started = fault(world, options)
        check_identity(host, earlier_file)
        return started
      end
      return fault(world, options)
    end
    return { kind }
  end
end

local function has_corrupt_row(host)
  for _, value in host.member.machine.store:scan "" do
    if value == msgpack.encode "corrupt" then
      return true
    end
  end
end

---A snapshot can give the corrupt row to half of the voters. The operator must then choose whose rows to keep.
function M.settle_dispute(run, group)
  local kept, others = nil, {}
  for _, host in ipairs(run.damage == "silent" and run.deployment:members(group) or {}) do
    if is_running(host) and has_corrupt_row(host) then
      others[#others + 1] = host.member.driver.health.causes.disputed and host or nil
    elseif is_running(host) then
      kept = host
    end
  end
  for _, host in ipairs(kept and others or {}) do
    operator.change(run, "rebuild", host, kept)
  end
end

---Whether the documented remedy for the host is to remove it: its disk or identity is lost, or its log is corrupt.
function M.needs_replacement(run, host)
  return host.has_lost_identity or host.has_bad_disk
    and (run.damage == "disk_lost" or run.damage == "bit_rot" and (host.failed_at or 0) > run.ends)
end

return M
