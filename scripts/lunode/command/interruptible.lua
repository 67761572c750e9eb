-- Work of a command that ends in good order at Ctrl-C.

local files = require "lunode.command.files"
local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

---Calls `fn` at SIGINT and SIGTERM, until the result is closed.
---@param fn fun(caught: { close: function })  receives the result
---@return { close: function } caught
function M.catch(fn)
  local caught = {}
  for i, name in ipairs { "INT", "TERM" } do
    caught[i] = loop.signal(name, function() fn(caught) end)
  end
  function caught.close()
    for _, signal in ipairs(caught) do
      signal:close()
    end
  end
  return setmetatable(caught, { __close = caught.close })
end

---Runs `work(on_interrupt)` as a task; `on_interrupt(fn)` says what to do at SIGINT and SIGTERM. Where one came, the
---exit code says so, unless `work` returns true behind its own: all was done by then.
---Work that never waits calls `poll` now and then, which returns whether a signal has come.
---@param work fun(on_interrupt: fun(fn: fun()), poll: fun(): boolean): integer?, boolean?
---@return integer code
function M.run(work)
  local interrupt, interrupted = nil, false
  local _ <close> = M.catch(function()
    interrupted = true
    if interrupt then
      interrupt()
    end
  end)
  local code, is_done = task.run(work, function(fn)
    interrupt = fn
    if interrupted then
      fn()
    end
  end, function()
    task.yield()
    return interrupted
  end)
  return interrupted and not is_done and files.EXIT_INTERRUPTED or code or files.EXIT_FAILURE
end

return M
