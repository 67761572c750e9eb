-- `lunode reload`: finds the members that are to read their own files again. cli/deploy/rollout switches them.

local arguments = require "lunode.cli.arguments"
local consoles = require "lunode.cli.consoles"
local files = require "lunode.command.files"
local layouts = require "lunode.command.up_layout"
local rollouts = require "lunode.cli.deploy.rollout"

local M = {}

M.help = [[
usage: lunode reload [--dry-run] [--spec FILE] DATA|unix:PATH|USER@HOST:DIR

Hot-reloads a service (`lunode run FILE`) through the console of a running member. All members reread their scripts and
settings and rehearse `serve`, then switch at the same log position. Data, connections, timers and listening sockets are
kept. If a member's script is invalid or differs from the others, all members keep the old code, and the message names
that member. The command waits for `serve` to start and for a data migration to finish. Ctrl-C abandons a reload that
is not committed, even while `migrate` runs. In a sharded service it reloads only the group of that member.

A custom node keeps its connections and `self.state`. With `self:replicate`, changed files take over once all running
members have been reloaded with them; until then the command exits with 3. A key-value node runs its --load files again.
The member that is asked also applies a changed --requirepass-file or --aclfile.

DATA is the directory of one member, or that of `lunode up` for all members and groups; if one of them refuses, all keep
their code. The progress and what has changed are printed to standard error. USER@HOST:DIR is such a directory on
another machine, through your ssh; the members read the files that they have there.

options:
  --dry-run    check the new code, and change nothing. For a service, also run its migrations on a snapshot of the
               member's data, and report what would change or fail. Exits with 1 if the reload or a migration would
               fail, or if stored records would violate a changed declaration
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
  3    the outcome is unknown, or only some members have switched so far; see the message
  4    the new code is running, but its `serve` has failed; the old listeners stay open
  5    the new code is running, but its online migration is stuck; the message says how to continue or roll back
  130  interrupted; the message says whether the old code stays]]

local SECONDS = 30

-- A service needs one member of each group.
local function running_members(dir, layout)
  local targets, reached = {}, {}
  for _, node in ipairs(layouts.nodes(layout)) do
    local own, unit = dir .. "/" .. node.id, layout.service and (node.group or dir) or node.id
    if not (require("lunode.store").inspect(layout.custom and own .. "/store" or own) or {}).locked then
      print(node.id .. " is not running; it loads the script when it starts")
    elseif not reached[unit] then
      targets[#targets + 1], reached[unit] = { id = node.id, path = own .. "/console.sock" }, true
    end
  end
  for _, node in ipairs(layouts.nodes(layout)) do
    if not targets[1] or layout.service and not reached[node.group or dir] then
      rollouts.refuse("no member of %s is running", targets[1] and "group " .. node.group or dir)
    end
  end
  return targets
end

-- Only its console tells whether a member on another machine runs.
local function reload_remote(rollout, word)
  local targets, err = consoles.find { word }
  local failures, is_reached = {}, {}
  for _, target in ipairs(targets or rollouts.refuse("%s", err)) do
    local group, failure = target.group or "", rollout:connect(target)
    if failure then
      failures[#failures + 1] = { group = group, text = failure }
    else
      is_reached[group] = true
    end
    rollout.has_all_groups = not target.is_unnamed
  end
  for _, failure in ipairs(failures) do
    if not is_reached[failure.group] then
      rollouts.refuse("%s", failure.text)
    end
    rollout:warn(failure.text)
  end
  return rollout:switch()
end

local function reload(rollout, word)
  if consoles.split_remote(word) then
    return reload_remote(rollout, word)
  end
  local layout = layouts.find(word)
  local targets = layout and running_members(word, layout)
    or { { id = word, path = word:match "^unix:(.+)$" or word .. "/console.sock" } }
  for _, target in ipairs(targets) do
    local err = rollout:connect(target)
    if err then
      rollouts.refuse("%s", err)
    end
  end
  rollout.has_all_groups = layout ~= nil
  return rollout:switch()
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local names, given = arguments.read(words, {
    spec = { parse = arguments.TEXT.parse, accepts = "a file name" }, ["dry-run"] = arguments.FLAG,
  })
  arguments.expect(words, #names, "DATA is", 1)
  if given.spec and require("lunode.cli.test").main { "test", given.spec } ~= 0 then
    return files.complain(("the old code stays: %s fails"):format(given.spec))
  end
  return rollouts.run(given["dry-run"], SECONDS, function(rollout) return reload(rollout, names[1]) end)
end

return M
