-- `lunode test --repl`: runs the sim_it tests of some files in this process, and opens a prompt on the first that fails
-- under the seed. If none fails, a second pass opens the first test at its beginning.

local budget = require "lunode.budget"
local channel = require "lunode.test.channel"
local debugger = require "lunode.repl.debugger"
local explain = require "lunode.test.explain"
local harness = require "lunode.test.harness"
local options_of_run = require "lunode.test.options"
local prompts = require "lunode.repl.prompt"
local saved_sessions = require "lunode.test.saved.session"
local timelines = require "lunode.repl.debugger.timeline"

local M = {}

local exit_code -- set once the prompt has been open

local function write(text)
  io.stdout:write(text)
end

---@param name string  of a test
---@param attempt fun(attach: fun(world: lunode.sim.world), keep: integer[]?): lunode.test.attempt  runs its body
---@param file string  of the test
function M.test(name, attempt, file)
  if exit_code then
    return
  end
  local result
  local timeline <close> = timelines.new(function(attach, keep)
    result = attempt(attach, keep)
    return result.text and result.text:gsub("\nstack traceback:\n?$", "")
  end, options_of_run.keep)
  timeline:go(math.huge)
  if not result.failed and harness.pass == 1 then
    return
  end
  write(("%s, seed %d%s\n"):format(name, result.seed, result.failed and "" or ": the test passes"))
  local schedule, violated_at, position = result.world.schedule, result.failed and explain.violated_at(result), 1
  if violated_at then
    write(result.text:gsub("\nstack traceback:.*", "") .. "\n")
    while (timeline.times[position + 1] or math.huge) <= violated_at do
      position = position + 1
    end
  end
  timeline:go(result.failed and not violated_at and timeline.at or position)
  local backend = debugger.new(timeline, { print = write, schedule = schedule })
  saved_sessions.record(backend, "lunode test --repl", file,
    { test = name, seed = result.seed, keep = timeline.keep, event = timeline.at })
  backend:show()
  budget.set(nil, true)
  exit_code = 1
  local prompt = prompts.open(backend, { name = "sim" })
  prompt:run()
  prompt:close()
  exit_code = not prompt.screen and prompt.failed and 1 or 0
end

---@param files string[]
---@param options table  of the command line
---@return integer code
function M.run(files, options)
  local path = os.tmpname()
  channel.open(path)
  local reader = channel.reader(path)
  os.remove(path)
  options.files, options.repl, options.timeout = files, true, 1e9
  options_of_run.set(options)
  harness.run(options)
  for _, event in ipairs(reader:read()) do
    if event.kind == "trouble" or event.status == "failed" then
      io.stderr:write("lunode: ", event.message, "\n")
    end
  end
  reader:close()
  if not exit_code then
    io.stderr:write("lunode: --repl needs a sim_it test, and none was selected\n")
  end
  return exit_code or 1
end

return M
