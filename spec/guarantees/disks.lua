-- Faulty disks for real members. Each function is called before the member starts, and sets `member.disk`.

local data = require "spec.support.data"
local tmp = require "lunode.test.tmp"

local M = {}

local FAULTY_SYNCS = [[
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static int hang(long call, int fd) {
    while (access(getenv("HANG_WHILE"), F_OK) == 0) usleep(20000);
    if (access(getenv("FAIL_WHILE"), F_OK) == 0) return errno = EIO, -1;
    return (int)syscall(call, fd);
}
int fsync(int fd) { return hang(SYS_fsync, fd); }
int fdatasync(int fd) { return hang(SYS_fdatasync, fd); }
]]

-- Returns the functions that begin and end the fault.
local function preload(member, variable)
  local dir = tmp.dir()
  data.sh("cc -shared -fPIC -o %s %s", dir .. "/syncs.so", tmp.write(dir .. "/syncs.c", FAULTY_SYNCS))
  member.env = {
    LD_PRELOAD = dir .. "/syncs.so", HANG_WHILE = dir .. "/off", FAIL_WHILE = dir .. "/off",
    ASAN_OPTIONS = "verify_asan_link_order=0",
  }
  member.env[variable] = dir .. "/on"
  return function() tmp.write(dir .. "/on", "") end, function() assert(os.remove(dir .. "/on")) end
end

---A disk whose syncs do not return between `hang()` and `resume()`.
function M.hanging(member)
  local hang, resume = preload(member, "HANG_WHILE")
  member.disk = { hang = hang, resume = resume }
end

---A disk whose syncs fail between `fail()` and `resume()`.
function M.failing(member)
  local fail, resume = preload(member, "FAIL_WHILE")
  member.disk = { fail = fail, resume = resume }
end

---A disk that has no space between `fill()` and `free()`.
---@return string? why_not
function M.small(member)
  local dir, why = data.small_disk "300m"
  if dir then
    member.dir, member.disk = dir .. "/data", {
      fill = function() pcall(data.sh, "cat /dev/zero >%s", dir .. "/ballast") end,
      free = function() assert(os.remove(dir .. "/ballast")) end,
    }
  end
  return why
end

---An ext4 file system on a disk that is `failing` and `small`. `cut()` loses what is not synced, as a power cut does.
---@return string? why_not
function M.ext4(member)
  local behind, why = data.small_disk "640m"
  local dir, image = tmp.dir(), behind and behind .. "/image"
  if not (image and pcall(data.sh, "mkfs.ext4 -q -m 0 %s 300M && mount -o loop %s %s", image, image, dir)) then
    return why or "no image can be mounted here"
  end
  require("lunode.test.cleanup").add(function()
    data.sh("umount -l %s", dir)
  end)
  M.failing(member)
  member.dir = dir .. "/data"
  local disk, ballast = member.disk, dir .. "/ballast"
  function disk.fill()
    pcall(data.sh, "fallocate -l 1G %s; cat /dev/zero >>%s", ballast, ballast)
    data.sh("sync %s %s", ballast, dir)
  end
  function disk.free()
    assert(os.remove(ballast))
  end
  -- The shutdown, which ext4 shares with XFS, writes neither cached data nor the journal. Another process, or another
  -- spec's mount namespace, may keep the dead file system alive. A mount of the same file would get that one again.
  function disk.cut()
    data.sh("xfs_io -x -c shutdown %s && umount -l %s", dir, dir)
    data.sh("cp --sparse=always %s %s && mv %s %s", image, image .. ".new", image .. ".new", image)
    data.sh("mount -o loop %s %s", image, dir)
  end
end

return M
