-- A state machine with `state`, whose commands and snapshots are values: a lunode.datadir.kind.

local machine_kind = require "lunode.datadir.kinds.machine"
local msgpack = require "lunode.msgpack"
local show = require "lunode.datadir.show"
local table_snapshot = require "lunode.raft.storage.table_snapshot"

local M = {}

local WIDTH = 120

M.noun, M.row, M.check = machine_kind.noun, machine_kind.row, machine_kind.check

local function describe(command)
  local value, after = msgpack.decode_own(command)
  return after == #command + 1 and show.value(value) or show.quote(command)
end

---@param entry lunode.log_finding
---@return string
function M.entry(entry)
  return machine_kind.entry(entry, describe)
end

---@param pieces string[]  of a snapshot
---@return string? text  nil if it is not the snapshot of a table
function M.state(pieces)
  local ok, state = pcall(table_snapshot.decode, table.concat(pieces))
  return ok and "state " .. show.value(state, WIDTH) or nil
end

return M
