-- `lunode reload`: makes the members of a service or a custom node read their scripts again and switch to them.

local arguments = require "lunode.cli.arguments"
local files = require "lunode.cli.files"
local interruptible = require "lunode.cli.interruptible"
local layouts = require "lunode.cli.up_layout"

local M = {}

M.help = [[
usage: lunode reload [--spec FILE] DATA|unix:PATH

Hot-reloads a service (`lunode run FILE`) through the console of a running member. All members reread their scripts and
settings and rehearse `serve`, then switch at the same log position. Data, connections, timers and listening sockets are
kept. If a member's script is invalid or differs from the others, all members keep the old code, and the message names
that member. The command waits for a data migration to finish and for `serve` to start. In a sharded service it reloads
only the group of that member.

A custom node switches one member at a time, and keeps its connections and `self.state`. DATA is the directory of one
member, or that of `lunode up` for all of them. A script with an error leaves the old code running.

options:
  --spec FILE  run this spec first (`lunode test FILE`), and do not reload if it fails
  --help       show this help

examples:
  lunode reload data
  lunode reload --spec jobs_spec.lua /var/lib/jobs

exit codes:
  0    the new code is running; members that are down receive it when they return
  1    the old code is still running; see the error message
  2    usage error
  3    the outcome is unknown, or the members will switch later; see the message
  4    the new code is running, but its `serve` has failed; the old listeners stay open
  130  interrupted]]

local SECONDS = 10
local EXIT_UNKNOWN, EXIT_SERVE = 3, 4

local function ask(path, on_interrupt)
  local peer <close> = require("lunode.rpc").peer("unix:" .. path,
    { timeout = 3 * SECONDS, heartbeat_timeout = 3 * SECONDS })
  on_interrupt(function()
    peer:close()
  end)
  local ok, err = files.greet(peer, path)
  if not ok then
    return nil, err
  end
  local result, failure
  repeat
    result, failure = peer:call("reload", { SECONDS })
  until not (failure and failure.code == "EINPROGRESS")
  if failure then
    return nil, failure.code == "ENOMETHOD" and "the process behind this console is not a service or a custom node"
      or failure.message, not failure.definite
  end
  return result
end

local function reload(path, on_interrupt)
  local result, err, is_unknown = ask(path, on_interrupt)
  if is_unknown then
    return files.complain(("the new code is not confirmed, and may still take over: %s"):format(err), EXIT_UNKNOWN)
  elseif not result then
    return files.complain(("the old code stays: %s"):format(err))
  elseif result.member then
    print(("%s runs the new code of %s"):format(result.member, result.name))
    return 0
  end
  if result.warning then
    files.complain("warning: " .. result.warning)
  end
  if result.serve_failure then
    return files.complain(("the new code runs, but its serve has failed on %s"):format(result.serve_failure),
      EXIT_SERVE)
  end
  local absent = table.concat(result.absent or {}, ", ")
  print(("%s version %s runs on all members%s%s%s"):format(result.name, result.version,
    result.group and " of group " .. result.group or "",
    absent ~= "" and (" except %s, which cannot be reached"):format(absent) or "",
    result.group and "; reload each of the other groups too" or ""))
  if result.is_unchanged then
    print "serve was not restarted on this member: the script, its settings and the files that it has read are the same"
  end
  return 0
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local names, given = arguments.read(words, { spec = { parse = arguments.TEXT.parse, accepts = "a file name" } })
  arguments.expect(words, #names, "DATA is", 1)
  if given.spec and require("lunode.cli.test").main { "test", given.spec } ~= 0 then
    return files.complain(("the old code stays: %s fails"):format(given.spec))
  end
  return interruptible.run(function(on_interrupt)
    local layout = files.exists(names[1] .. "/cluster.json") and layouts.read(names[1])
    if not layout then
      return reload(names[1]:match "^unix:(.+)$" or names[1] .. "/console.sock", on_interrupt)
    elseif not layout.custom then
      return files.complain(("%s belongs to `lunode up`; give the directory of a member, such as %s/n1")
        :format(names[1], names[1]))
    end
    local code
    for _, node in ipairs(layouts.nodes(layout)) do
      local dir = names[1] .. "/" .. node.id
      if (require("lunode.store").inspect(dir .. "/store") or {}).locked then
        code = (code or 0) ~= 0 and code or reload(dir .. "/console.sock", on_interrupt)
      else
        print(node.id .. " is not running; it loads the script when it starts")
      end
    end
    return code or files.complain(("no member of %s is running"):format(names[1]))
  end)
end

return M
