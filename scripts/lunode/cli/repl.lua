-- `lunode repl`: a prompt in this process, or code from the command line evaluated as the prompt would.

local arguments = require "lunode.cli.repl_options"
local budget = require "lunode.budget"
local log = require "lunode.runtime.process.log"
local loop = require "lunode.loop"
local task = require "lunode.task"
local text_file = require "lunode.util.text_file"

local complain = require("lunode.command.files").report

local M = {}

M.help = [[
usage: lunode repl [-e CODE] [-f FILE|-] [--format lua|json] [--sim SCRIPT|kv] [--members N] [--seed N] [FILE…]

Opens a Lua prompt that shares the event loop, so timers and connections keep running while you type. Each FILE is run
first, and its globals are available at the prompt. Without a terminal, standard input is evaluated line by line.

With --sim, the prompt controls a simulated cluster of a custom node, a service or kv in virtual time. redis "n1" and
the other clients reach its nodes, partition, crash and heal inject faults, back goes back in time, and
save "x_spec.lua" writes the session as a spec. help() lists these commands.

options:
  -e CODE            evaluate CODE and print its results instead of opening a prompt; may be repeated
  -f FILE            evaluate FILE (- for standard input) as one chunk and print its results
  --format lua|json  output format; with json, errors on standard error are JSON too (default lua)
  --sim SCRIPT|kv    simulate a cluster of this script, or of `lunode kv`
  --members N        number of simulated members, named n1, n2, … (default 3)
  --seed N           seed of the simulation (default 1)
  --help             show this help

at the prompt:
  expression          prints its results, waiting for them if necessary; _ is the last result
  redis "HOST:PORT"   connects to a Redis server: r = redis "127.0.0.1:6379", then r:set("k", "v"), r:get("k")
  peer "HOST:PORT"    connects to a MessagePack-RPC node: n = peer "127.0.0.1:7000", then n:call("ping")
  tcp "HOST:PORT"     opens a raw connection: t:send(bytes), t:read(), t:line(); t:talk() sends the lines you type
  udp "HOST:PORT"     opens a UDP socket: u:send(bytes), u:read()
  ws "ws://HOST:PORT" opens a WebSocket: w:send(text), w:read()
  listen "PORT"       accepts connections, which behave as tcp clients: l[1], l:accept()
  save "x_spec.lua"   writes the inputs and their results as a spec
  peers()             lists these connections with their state and latency
  broadcast(fn)       calls fn(peer) for all peers concurrently; returns the results by name, then the errors
  help(), help(x)     lists the available functions; shows the reference for a function, module or object
  tasks(), connections(), profile(seconds)  show what the process is doing
  show(value)         prints a value in more detail
  Tab                 completes; Ctrl-C interrupts, Ctrl-D exits

variables:
  LUNODE_HISTORY      history file; empty disables it (default $XDG_STATE_HOME/lunode_history, ~/.lunode_history)
  NO_COLOR            disables colours if set

examples:
  lunode repl
  lunode repl -e 'r = redis "127.0.0.1:6380"' -e 'r:incr("visits")'
  lunode repl --format json -f queries.lua
  lunode repl --sim kv --members 5

exit codes:
  0    success
  1    the code raised an error, -e or -f returned nil and an error, or a file does not exist
  2    usage error
  130  interrupted]]

-- Runs the FILEs in the prompt's environment.
local function run_files(session, files)
  for _, file in ipairs(files) do
    local chunk, err = text_file.load(file, "t", session.env)
    if not chunk then
      complain(err)
      return false
    end
    local ok, trace = xpcall(chunk, function(err_)
      return task.is_interrupt(err_) and err_ or debug.traceback(tostring(err_), 2)
    end)
    if not ok then
      complain(tostring(trace))
      return false
    end
  end
  return true
end

-- With JSON the standard output is for results alone: tables for people go to the other one.
local function new_session(json)
  local out = json and io.stderr or io.stdout
  local peers = require("lunode.repl.peers").new(function(text)
    out:write(text)
  end)
  local session = require("lunode.repl.session").new(peers:objects(), {
    print = function(text)
      io.stdout:write(text)
    end,
    columns = require("lunode.repl.screen").columns,
  })
  peers:join(session)
  return session, peers
end

local function open_simulation(options)
  local out = options.json and io.stderr or io.stdout
  local ok, backend = pcall(require("lunode.test.cluster_prompt").open, options.sim, options, function(text)
    out:write(text)
  end)
  if not ok then
    complain("--sim: " .. tostring(backend))
    return nil
  elseif #options.steps == 0 or backend.timeline.ended then
    backend:show(0)
  end
  return backend
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local options = arguments.read(words)
  log.open()
  budget.set(nil, true)
  local session, peers = new_session(options.json)
  if not options.sim then
    require("lunode.test.saved.prompt").record(session, options.files)
  end
  local code = task.run(function()
    local backend = not options.sim and session or open_simulation(options)
    if not backend or not run_files(backend.session or session, options.files) then
      return 1
    end
    local prompt = require("lunode.repl.prompt").open(backend, {
      name = "lunode",
      json = options.json,
      interactive = #options.steps == 0,
    })
    local on_error = loop.on_error(function(traceback)
      complain(traceback)
    end)
    local result = arguments.perform(prompt, options)
    prompt:close()
    peers:close()
    loop.on_error(on_error)
    return result
  end)
  return code or 1
end

return M
