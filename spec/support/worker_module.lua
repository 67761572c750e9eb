-- The module that spec/contract/workers_spec.lua runs in workers.

local M = {}

local count = 0

function M.count()
  count = count + 1
  return count
end

function M.give(...) return ... end
function M.arity(...) return select("#", ...) end
function M.raise(err) error(err, 0) end
function M.bytes(size) return ("x"):rep(size) end
function M.unsendable() return print end
function M.exit() os.exit(3) end
function M.log(text) require("lunode.logger").warn(text) end

function M.sleep(seconds)
  require("lunode.task").sleep(seconds)
  return M.count()
end

function M.sleep_and_exit(seconds)
  M.sleep(seconds)
  M.exit()
end

function M.swap_global(value)
  local before = rawget(_G, "in_worker")
  rawset(_G, "in_worker", value)
  return before
end

return M
