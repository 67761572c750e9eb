-- Faulty disks for real members. Each function is called before the member starts, and sets `member.disk`.

local data = require "spec.support.data"
local tmp = require "lunode.test.tmp"

local M = {}

local HANGING_SYNCS = [[
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static int hang(long call, int fd) {
    while (access(getenv("HANG_WHILE"), F_OK) == 0) usleep(20000);
    return (int)syscall(call, fd);
}
int fsync(int fd) { return hang(SYS_fsync, fd); }
int fdatasync(int fd) { return hang(SYS_fdatasync, fd); }
]]

---A disk whose syncs do not return between `hang()` and `resume()`.
function M.hanging(member)
  local dir = tmp.dir()
  data.sh("cc -shared -fPIC -o %s %s", dir .. "/hang.so", tmp.write(dir .. "/hang.c", HANGING_SYNCS))
  member.env = { LD_PRELOAD = dir .. "/hang.so", HANG_WHILE = dir .. "/on", ASAN_OPTIONS = "verify_asan_link_order=0" }
  member.disk = {
    hang = function() tmp.write(dir .. "/on", "") end,
    resume = function() assert(os.remove(dir .. "/on")) end,
  }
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

return M
