-- Damage to the Raft files of a simulated member, for either kind of state machine. Each function takes the member's
-- disk, the driver's directory and a random number generator.

local directories = require "lunode.sim.os.directory"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"

local M = {}

local function last_segment(disk, dir)
  local journal = disk:find(dir .. "/log (log)")
  local view, name = directories.view(journal), nil
  for _, file in ipairs(sorted.keys(view.names)) do
    name = file:find "%.log$" and view.inodes[view.names[file]].used > 0 and file or name
  end
  return journal, name, view.inodes[view.names[name]]
end

function M.flipped_log(disk, dir, rng)
  local journal, _, inode = last_segment(disk, dir)
  journal.corrupt[inode.id << 32 | rng:integer(0, inode.used // 2)] = true
end

function M.cut_log(disk, dir, rng)
  local journal, name, inode = last_segment(disk, dir)
  directories.cut_file(journal, name, rng:integer(0, inode.used // 2))
end

function M.deleted_log(disk, dir)
  disk:remove(dir .. "/log (log)")
end

function M.flipped_metadata(disk, dir)
  disk:find(dir).corrupt.identity = true
end

function M.deleted_metadata(disk, dir)
  disk:remove(dir)
end

---@param row string  of a machine that is a store; otherwise a chunk of the snapshot is damaged, if there is one
function M.flipped_state(disk, dir, rng, row)
  local meta = msgpack.decode(msgpack.decode(disk.files[dir .. "/METADATA"]:sub(9)).rows.snapshot)
  local store = disk:find(dir .. "/" .. (meta.data or "data-0"))
  local key = store and row or "chunk/" .. meta.name .. "/" .. (">I4"):pack(rng:integer(1, math.max(1, meta.chunks)))
  local journal = store or disk:find(dir)
  journal.corrupt[key] = true
end

return M
