-- A disk whose power can be cut: an ext4 image, mounted, that lies in an XFS image, where a copy of it takes a moment.
--
--   local power_cut = require "spec.support.power_cut"
--   local disk, reason = power_cut.disk()   -- nil: this machine does not let us; closed when the test ends
--   disk.dir                                -- what is written here …
--   disk:cut "1"                            -- … and has reached the disk by now
--   local dir = disk:mount "1"              -- is here, as after a power cut
--   disk:unmount "1"                        -- and gone

local cleanup = require "lunode.test.cleanup"
local tmp = require "lunode.test.tmp"

local M = {}

-- Sizes in MiB; the images are sparse. The disk writes 4 KiB at a time, so a cut meets what is under way.
local SCRIPT = [[
set -e
cd "$1"
mkdir xfs disk
truncate -s 2048M xfs.img
mkfs.xfs -q -m reflink=1 xfs.img
mount -o loop xfs.img xfs
truncate -s 384M xfs/disk.img
mkfs.ext4 -q xfs/disk.img
mount -o loop xfs/disk.img disk
device=$(findmnt --noheadings --output SOURCE "$1/disk")
echo 4 >"/sys/block/${device##*/}/queue/max_sectors_kb"
]]

local CLOSE = [[
cd "$1" || exit
for dir in cut-* disk; do umount -l "$dir" 2>/dev/null; done
umount -l xfs 2>/dev/null
cd / && rm -rf "$1"
]]

---@class spec.power_cut
---@field dir string
---@field private base string
local methods = {}
local metatable = { __index = methods, __name = "spec.power_cut" }

local function sh(script, ...)
  local words = { "sh", "-c", tmp.quote(script), "sh" }
  for _, word in ipairs { ... } do
    words[#words + 1] = tmp.quote(word)
  end
  local pipe = assert(io.popen(table.concat(words, " ") .. " 2>&1"))
  local out = pipe:read("a")
  return pipe:close(), out
end

---@return spec.power_cut? disk
---@return string? reason
function M.disk()
  local ok, base = sh "mktemp -d -p /dev/shm lunode-disk-XXXXXX || mktemp -d"
  assert(ok, base)
  base = base:match "[^\n]+\n$":sub(1, -2)
  cleanup.add(function()
    sh(CLOSE, base)
  end)
  local out
  ok, out = sh(SCRIPT, base)
  if not ok then
    return nil, "no file systems can be made and mounted here: " .. out
  end
  return setmetatable({ base = base, dir = base .. "/disk" }, metatable)
end

---@param name string
function methods:cut(name)
  assert(sh("cp --reflink=always \"$1/xfs/disk.img\" \"$1/xfs/$2.img\"", self.base, name))
end

---@param name string
---@return string dir
function methods:mount(name)
  local dir = self.base .. "/cut-" .. name
  local ok, out = sh("mkdir \"$1\" && mount -o loop \"$2\" \"$1\"", dir, ("%s/xfs/%s.img"):format(self.base, name))
  assert(ok, out)
  return dir
end

---@param name string
function methods:unmount(name)
  local ok, out = sh("umount -l \"$1/cut-$2\" && rmdir \"$1/cut-$2\" && rm \"$1/xfs/$2.img\"", self.base, name)
  assert(ok, out)
end

return M
