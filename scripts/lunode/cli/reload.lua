-- `lunode reload`: makes the members of a service or a custom node read their scripts again and switch to them.

local arguments = require "lunode.cli.arguments"
local files = require "lunode.cli.files"
local interruptible = require "lunode.cli.interruptible"
local layouts = require "lunode.cli.up_layout"

local M = {}

M.help = [[
usage: lunode reload [--dry-run] [--spec FILE] DATA|unix:PATH

Hot-reloads a service (`lunode run FILE`) through the console of a running member. All members reread their scripts and
settings and rehearse `serve`, then switch at the same log position. Data, connections, timers and listening sockets are
kept. If a member's script is invalid or differs from the others, all members keep the old code, and the message names
that member. The command waits for a data migration to finish and for `serve` to start. In a sharded service it reloads
only the group of that member.

A custom node switches one member at a time, and keeps its connections and `self.state`. DATA is the directory of one
member, or that of `lunode up` for all of them. A script with an error leaves the old code running.

A key-value node runs its --load files again. Reload each member; an error keeps the old commands.

options:
  --dry-run    for a service: check the new code and run its migrations on a snapshot of the member's data, report what
               would change or fail, and change nothing. Exits with 1 if the reload or a migration would fail
  --spec FILE  run this spec first (`lunode test FILE`), and do not reload if it fails
  --help       show this help

examples:
  lunode reload data
  lunode reload --dry-run data
  lunode reload --spec jobs_spec.lua /var/lib/jobs

exit codes:
  0    the new code is running on all members but those that are named; an absent one receives it when it returns
  1    the old code is still running, and nothing of this reload takes effect later; see the error message
  2    usage error
  3    the outcome is unknown, or the members will switch later; see the message
  4    the new code is running, but its `serve` has failed; the old listeners stay open
  130  interrupted]]

local SECONDS = 10
local EXIT_UNKNOWN, EXIT_SERVE = 3, 4

local function call_reload(peer)
  local result, failure
  repeat
    result, failure = peer:call("reload", { SECONDS })
  until not (failure and failure.code == "EINPROGRESS")
  return result, failure, "the process behind this console is not a service or a custom node, nor a kv node newer than "
    .. "0.4.0"
end

local function call_dry_run(peer)
  local stream <close>, failure = peer:open("dry_run", { SECONDS })
  local result
  if stream then
    for line in stream.receive, stream do
      files.complain(line)
    end
    result, failure = stream:result()
  end
  return result, failure, "it needs a service, on a member that is newer than 0.4.0; other nodes have no migrations"
end

local function ask(path, on_interrupt, call)
  local peer <close> = require("lunode.rpc").peer("unix:" .. path,
    { timeout = 3 * SECONDS, heartbeat_timeout = 3 * SECONDS })
  on_interrupt(function()
    peer:close()
  end)
  local ok, err = files.greet(peer, path)
  if not ok then
    return nil, err
  end
  local result, failure, unsupported = call(peer)
  if failure then
    return nil, failure.code == "ENOMETHOD" and unsupported or failure.message, not failure.definite
  end
  return result
end

local function warn(result)
  for _, warning in ipairs(result.warnings or { result.warning }) do -- kv and a member of 0.4.0 send one string
    files.complain("warning: " .. warning)
  end
end

local function dry_run(path, on_interrupt)
  local result, err, is_unknown = ask(path, on_interrupt, call_dry_run)
  if not result then
    return files.complain(("the dry run did not finish, and has changed nothing: %s"):format(err),
      is_unknown and EXIT_UNKNOWN or nil)
  elseif result.text then
    print(result.text)
    io.stdout:flush()
  end
  warn(result)
  local scope = result.group and " of group " .. result.group or ""
  if result.refusal or result.is_stuck then
    return files.complain(("dry run: the reload%s would %s"):format(scope, result.refusal
      and "be refused: " .. result.refusal or "switch to the new code, and its migration would get stuck"))
  end
  print(("dry run: the reload%s would succeed; nothing was changed"):format(scope))
  return 0
end

local function reload(path, on_interrupt)
  local result, err, is_unknown = ask(path, on_interrupt, call_reload)
  if is_unknown then
    return files.complain(("the new code is not confirmed, and may still take over: %s"):format(err), EXIT_UNKNOWN)
  elseif not result then
    return files.complain(("the old code stays: %s"):format(err))
  end
  warn(result)
  if result.member then
    print(("%s runs the new code of %s"):format(result.member, result.name))
    return 0
  elseif result.serve_failure then
    return files.complain(("the new code runs, but its serve has failed on %s"):format(result.serve_failure),
      EXIT_SERVE)
  end
  local absent = table.concat(result.absent or {}, ", ")
  print(("%s version %s runs on all members%s%s%s"):format(result.name, result.version,
    result.group and " of group " .. result.group or "",
    absent ~= "" and (" except %s, which %s"):format(absent,
      result.is_connected and "did not confirm it; see `lunode cluster status`" or "cannot be reached") or "",
    result.group and "; reload each of the other groups too" or ""))
  if result.is_unchanged then
    print "serve was not restarted on this member: the script, its settings and the files that it has read are the same"
  end
  return 0
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local names, given = arguments.read(words, {
    spec = { parse = arguments.TEXT.parse, accepts = "a file name" }, ["dry-run"] = arguments.FLAG,
  })
  local run = given["dry-run"] and dry_run or reload
  arguments.expect(words, #names, "DATA is", 1)
  if given.spec and require("lunode.cli.test").main { "test", given.spec } ~= 0 then
    return files.complain(("the old code stays: %s fails"):format(given.spec))
  end
  return interruptible.run(function(on_interrupt)
    local layout = layouts.find(names[1])
    if not (layout and layout.custom) then
      return layouts.refuse(names[1]) or run(names[1]:match "^unix:(.+)$" or names[1] .. "/console.sock", on_interrupt)
    end
    local code
    for _, node in ipairs(layouts.nodes(layout)) do
      local dir = names[1] .. "/" .. node.id
      if (require("lunode.store").inspect(dir .. "/store") or {}).locked then
        code = (code or 0) ~= 0 and code or run(dir .. "/console.sock", on_interrupt)
      else
        print(node.id .. " is not running; it loads the script when it starts")
      end
    end
    return code or files.complain(("no member of %s is running"):format(names[1]))
  end)
end

return M
