-- Appends the CPU time of a spec file, with the processes that it has waited for, to the file $LUNODE_CPU_TIMES.

local options = require "lunode.test.options"

local TICKS_PER_SECOND = 100

local path = os.getenv "LUNODE_CPU_TIMES"

local function record()
  local stat <close> = assert(io.open "/proc/self/stat")
  local times = { stat:read("a"):match(".*%)" .. (" %S+"):rep(11) .. (" (%d+)"):rep(4)) }
  local ticks = times[1] + times[2] + times[3] + times[4]
  local out <close> = assert(io.open(path, "a"))
  out:write(("%.2f %s\n"):format(ticks / TICKS_PER_SECOND, options.file))
end

-- A finalizer runs at the exit, after the servers that the file's tests share have ended. The temporary specs that a
-- test runs count for that test's file.
if path and (options.file or ""):find "^spec/" then
  package.loaded["spec.support.cpu_time"] = setmetatable({}, { __gc = record })
end
