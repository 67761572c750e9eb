-- `lunode attach`: a prompt inside of a running node, through its console.

local arguments = require "lunode.cli.repl_options"
local consoles = require "lunode.cli.consoles"
local files = require "lunode.command.files"
local log = require "lunode.runtime.process.log"
local loop = require "lunode.loop"
local task = require "lunode.task"

local complain = files.report

local M = {}

local SECONDS = 30

M.help = [[
usage: lunode attach [-e CODE] [-f FILE|-] [--format lua|json] [--timeout SECONDS] [DATA_DIR|unix:PATH|HOST:DIR…]

Opens a Lua prompt inside a running node, through the console socket in its data directory (default ./data) or the given
socket. Code runs in the node and can use node, sessions(), and the read-only db and store. To write, use
command("SET", "key", "value"), which runs a command as a client would. Each session has its own globals, so
assigning a function changes only the session; patch("name", value) replaces a variable of the node's script.

With several consoles, or the data directory of `lunode up`, code runs on every member, and the results are printed as a
table; enter "n1" selects one. USER@HOST:DIR reaches a data directory on another machine through your ssh.

The node logs each evaluation and keeps serving; code that blocks it for more than a second is aborted. help() lists the
available functions, such as trace "text", probe "node.lua:14", heap(), tasks() and profile(seconds).

options:
  -e CODE            evaluate CODE and print its results instead of opening a prompt; may be repeated
  -f FILE            evaluate FILE (- for standard input) as one chunk and print its results
  --format lua|json  output format; with json, errors on standard error are JSON too (default lua)
  --timeout SECONDS  time limit for each evaluation (default 30)
  --help             show this help

examples:
  lunode attach
  lunode attach cluster -e 'status().role'
  lunode attach root@db1:/var/lib/lunode root@db2:/var/lib/lunode
  lunode attach /var/lib/lunode -e 'node.stats'
  lunode attach unix:/run/lunode/console.sock --format json -f report.lua

exit codes:
  0    success
  1    the code raised an error, or there is no node to attach to
  2    usage error
  130  interrupted]]

local function open(words, seconds)
  local list, err = consoles.find(words[1] and words or { "data" })
  if not list then
    return nil, err
  elseif #list == 1 and list[1].is_unnamed then
    return require("lunode.repl.remote").open(list[1], seconds)
  end
  return require("lunode.repl.members").open(list, seconds)
end

local function run(options)
  local remote, err = open(options.files, options.timeout or SECONDS)
  if not remote then
    complain(err)
    return 1
  end
  local prompt = require("lunode.repl.prompt").open(remote, {
    name = remote.name,
    json = options.json,
    interactive = #options.steps == 0,
  })
  local left = false
  ---@cast remote lunode.repl.remote
  remote.on_gone = function(why)
    left = true
    prompt:leave()
    complain(("lost the connection to the node: %s"):format(why))
  end
  local code = arguments.perform(prompt, options)
  prompt:close()
  remote:close()
  return left and 1 or code
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local options = arguments.read(words)
  log.open()
  loop.on_error(complain)
  return task.run(run, options) or 1
end

return M
