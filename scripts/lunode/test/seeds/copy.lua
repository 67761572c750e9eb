-- Runs a function in a copy of the spec's process. The copy has what `setup` and earlier tests have prepared, and the
-- spec does not see what it does to its variables. It reaches no `teardown`.

local cleanup = require "lunode.test.cleanup"
local posix = require "lunode.posix"
local tmp = require "lunode.test.tmp"

local M = {}

local function run_child(fn, dir)
  local _ <close> = setmetatable({}, { __close = posix.exit }) -- whatever ends this function
  cleanup.forget_test()
  local failure = fn()
  if failure then
    tmp.write(dir .. "/failure", failure)
  end
  cleanup.end_test()
end

---Shows the output of the copy only if it fails.
---@param fn fun(): string?  returns its failure
---@return string? failure
function M.run(fn)
  local dir = tmp.dir()
  local pid = assert(posix.fork(dir .. "/output"))
  if pid == 0 then
    run_child(fn, dir)
  end
  posix.wait(assert(pid))
  local failure = tmp.read(dir .. "/failure")
  if failure then
    io.stdout:write(tmp.read(dir .. "/output") or "")
  end
  return failure
end

return M
