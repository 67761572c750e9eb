-- The faults of disks. lunode.sim.kinds describes the fields of a record.

local collections = require "lunode.util.collections"
local effects = require "lunode.sim.effects"
local targets = require "lunode.sim.kinds.targets"

local each, one = targets.each, targets.one

---@type lunode.sim.kind[]
local kinds = {}

---@param kind lunode.sim.kind
local function add(kind)
  table.insert(kinds, kind)
end

-- ---------------------------------------------------------------- accesses

-- sim/os/disk.lua looks these up at each access, and reports the accesses that they change.
---@param effect string
---@param kind lunode.sim.kind
local function add_state(effect, kind)
  local state = kind.name:gsub("^disk_", "")
  kind.effect = { text = effect }
  kind.options = kind.options or "nodes duration"
  kind.begin = each(function(node, fault)
    local ends = node.world.now + (fault.duration or 0) -- of a stall
    fault.parts[node] = { kind = state, seconds = fault.seconds or 0, ends = ends, effect = fault.effect }
    table.insert(node.disk.faults, fault.parts[node])
  end)
  kind.finish = each(function(node, fault)
    local index = collections.index_of(node.disk.faults, fault.parts[node])
    if index then
      table.remove(node.disk.faults, index)
    end
  end)
  add(kind)
end

add_state("the node syncs", {
  name = "disk_latency", summary = "each sync takes longer",
  options = "nodes seconds duration", defaults = { seconds = 0.05 },
  check = function(fault) return fault.seconds < 0 and "seconds that are not negative" or nil end,
  draw = function(rng, nodes)
    local node = rng:pick(nodes)
    local seconds = rng:between(0.005, 0.2, 2)
    return { nodes = { node }, seconds = seconds },
      ("slow disk of %s: %s more"):format(node.name, targets.milliseconds(seconds))
  end,
  swarm = 1,
  explore = { weight = 1, position = 15 },
})

add_state("the node writes or syncs", {
  name = "disk_stall", summary = "writes and syncs wait for the end of the `duration`, which is required",
  check = function(fault) return not fault.duration and "a duration" or nil end,
  draw = one "the disk of %s stalls",
  swarm = 1,
  explore = { weight = 1, position = 16 },
})

add_state("a write or a sync fails", {
  name = "disk_eio", summary = "writes and syncs fail with EIO", takes_down = true,
  draw = one "the disk of %s fails: EIO",
  swarm = 1,
  explore = { weight = 1, position = 17 },
})

add_state("the node finds the disk full", {
  name = "disk_enospc", summary = "writes fail with ENOSPC", takes_down = true,
  draw = one "the disk of %s is full: ENOSPC",
  swarm = 1,
  explore = { weight = 1, position = 18 },
})

add_state("a power cut tears a record", {
  name = "disk_torn", summary = "a power cut tears the first record that it loses",
  draw = one "a power cut of %s would tear its last record",
  swarm = 1,
  explore = { weight = 1, position = 19 },
})

add_state("a read fails", {
  name = "read_error", summary = "reads that miss the caches fail with EIO", takes_down = true,
  explore = { weight = 8, victim = "reads from the disk of %s fail" },
})

-- ---------------------------------------------------------------- synced data

add {
  name = "bit_rot", summary = "one of the next rows or log entries that are read fails with ECORRUPT from then on",
  options = "nodes", at_once = true,
  effect = { text = "a read meets the flipped bit", event = "corrupt", is_lasting = true },
  begin = each(function(node) node.disk.flipped = node.disk.flipped + 1 end),
  explore = { weight = 8, victim = "a bit flips on the disk of %s", is_rare = true },
}

local function replace_disk(node, fault, copy)
  targets.stop(node, fault, "crash")
  node.disk:restore(copy or node.disk:copy())
end

local DAMAGED = { text = "the node has written a file", is_lasting = true }

local function damage_file(is_lost)
  return each(function(node, fault)
    replace_disk(node, fault)
    if node.disk:damage_file(is_lost) then
      effects.hit(node.world, fault.effect)
    end
  end)
end

add {
  name = "disk_lost", summary = "a power cut; the node restarts with an empty disk", verb = "down with a lost disk",
  options = "nodes duration", takes_down = true,
  effect = targets.CHANGED_HOST,
  begin = each(function(node, fault) replace_disk(node, fault, {}) end),
  finish = each(targets.restart),
  explore = { weight = 8, victim = "%s loses its disk", is_rare = true },
}

add {
  name = "disk_rollback", summary = "at the end, the node restarts with the disk that it had at the start",
  options = "nodes duration", takes_down = true,
  effect = { text = "it ends, and the process starts again", event = "rollback", is_lasting = true },
  begin = each(function(node, fault) fault.parts[node] = node.disk:copy() end),
  finish = each(function(node, fault)
    replace_disk(node, fault, fault.parts[node])
    targets.restart(node, fault)
    effects.note(node.world, "rollback", node)
  end),
  explore = { weight = 8, victim = "the disk of %s is put back to an older copy", is_rare = true },
}

add {
  name = "file_cut", summary = "a power cut; one file or store that the node has written is cut short",
  options = "nodes duration", takes_down = true,
  effect = DAMAGED,
  begin = damage_file(false),
  finish = each(targets.restart),
  explore = { weight = 8, victim = "a file of %s is cut short", is_rare = true },
}

add {
  name = "file_lost", summary = "a power cut; one file or store that the node has written is deleted",
  options = "nodes duration", takes_down = true,
  effect = DAMAGED,
  begin = damage_file(true),
  finish = each(targets.restart),
  explore = { weight = 8, victim = "%s loses a file", is_rare = true },
}

return kinds
