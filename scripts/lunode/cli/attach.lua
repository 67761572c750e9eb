-- `lunode attach`: a prompt inside of a running node, through its console.

local arguments = require "lunode.cli.repl_options"
local log = require "lunode.node.process.log"
local loop = require "lunode.loop"
local task = require "lunode.task"

local complain = require("lunode.cli.files").report

local M = {}

local SECONDS = 30

M.help = [[
usage: lunode attach [-e CODE] [-f FILE|-] [--format lua|json] [--timeout SECONDS] [unix:PATH | DATA_DIR]

Opens a Lua prompt inside a running node, through the console socket in its data directory (default ./data) or the given
socket. Code runs in the node and can use node, sessions(), and the read-only db and store. To write, use
command("SET", "key", "value"), which runs a command as a client would. Each session has its own globals, so
assigning a function changes only the session; patch("name", value) replaces a variable of the node's script.

With the data directory of `lunode up`, code runs on every member, and the results are printed as a table.

The node logs each evaluation and keeps serving; code that blocks it for more than a second is aborted. help() lists the
available functions, such as tasks(), connections() and profile(seconds).

options:
  -e CODE            evaluate CODE and print its results instead of opening a prompt; may be repeated
  -f FILE            evaluate FILE (- for standard input) as one chunk and print its results
  --format lua|json  output format; with json, errors on standard error are JSON too (default lua)
  --timeout SECONDS  time limit for each evaluation (default 30)
  --help             show this help

examples:
  lunode attach
  lunode attach cluster -e 'status().role'
  lunode attach /var/lib/lunode -e 'node.stats'
  lunode attach unix:/run/lunode/console.sock --format json -f report.lua

exit codes:
  0    success
  1    the code raised an error, or there is no node to attach to
  2    usage error
  130  interrupted]]

-- A directory has its console in it.
local function path_of(word)
  local path = word:match "^unix:(.+)$"
  if path then
    return path
  elseif word:find "%.sock$" then
    return word
  end
  return (word:gsub("(.)/+$", "%1")) .. "/console.sock"
end

local function open(path, seconds)
  local dir, layouts = path:match "^(.*)/console%.sock$", require "lunode.cli.up_layout"
  local layout = dir and require("lunode.cli.files").exists(dir .. "/cluster.json") and layouts.read(dir)
  if not layout then
    return require("lunode.repl.remote").open(path, seconds)
  end
  local list = {}
  for i, node in ipairs(layouts.nodes(layout)) do
    list[i] = { id = node.id, path = ("%s/%s/console.sock"):format(dir, node.id) }
  end
  return require("lunode.repl.members").open(list, seconds)
end

local function run(path, options)
  local remote, err = open(path, options.timeout or SECONDS)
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
  local path = path_of(options.files[1] or "data")
  if #path > 107 then
    complain(("%s: a socket path is limited to 107 bytes; change to a directory closer to it and use a "
      .. "relative path"):format(path))
    return 1
  end
  log.open()
  loop.on_error(complain)
  return task.run(run, path, options) or 1
end

return M
