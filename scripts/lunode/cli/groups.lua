-- The verbs of `lunode cluster` about groups that share the slots: shows them, and has slots moved. It asks a node,
-- with GROUPS, which has the map changed. The groups move slots by themselves, also when this program has ended.
local claims = require "lunode.groups.claims"
local files = require "lunode.command.files"
local json = require "lunode.json"
local loop = require "lunode.loop"
local orders = require "lunode.groups.orders"
local maps = require "lunode.groups.map"
local shown = require "lunode.cli.groups_table"
local sorted = require "lunode.sorted"
local survey = require "lunode.cli.groups_survey"
local task = require "lunode.task"

local M = {}

local AGAIN = 0.5    -- seconds between two looks
local SETTLING = 5   -- seconds in which groups that have just been started are there
local REGISTERING = 15 -- seconds for a group that a command names to start and elect a leader, also on a busy machine
local ATTEMPTS = 5   -- to change a map that changes meanwhile

local NOT_CONFIRMED = "not confirmed, so nothing was changed; --yes skips the confirmation"
local NOT_ADDED = "group %s exists and is down, and another cluster waits under its name; nothing was changed. Restart "
  .. "the group's own nodes, or run `lunode cluster replace-group %s`, which shows what would be lost"
local RELEASES_DIFFER = "the groups run different releases, so nothing was changed; see `lunode cluster groups`, and "
  .. "run `lunode deploy` with the members of all groups"
local NOT_IN_TIME = "not finished after %g s; it continues in the background, see `lunode cluster groups`"

---Sends a command to a node. Returns the reply; or nil, a message, and the error's code if the node has replied.
---@alias lunode.cli.ask fun(node: table, limit: number, ...: string): string?, string?, string?

-- The first of the nodes that answers. An error that a node has replied says more than that of one that is down.
local function ask_any(given, ask, ...)
  local first_err, first_code
  for _, node in ipairs(given.node) do
    local reply, err, code = ask(node, given.timeout, ...)
    if reply then
      return reply
    elseif not first_err or code and not first_code then
      first_err, first_code = err, code
    end
  end
  return nil, first_err
end

local function map_of(given, ask, ...)
  local text, err = ask_any(given, ask, "GROUPS", ...)
  if not text then
    return nil, err
  end
  return maps.decode(text)
end

local function state_of_node(given, ask)
  local text, err = ask_any(given, ask, "GROUPS", "SELF")
  return text and json.decode(text), err
end

-- Whether the deployment, or the node that was asked, is still starting: then a request can succeed a moment later.
local function is_starting(given, ask, map)
  if not map then
    local own = state_of_node(given, ask)
    return own ~= nil and not own.number
  end
  return not next(map.groups) or map.moves[1] ~= nil and not map.moves[1].from
end

-- The map, once the first group has its slots.
local function settled_map(given, ask)
  local ends = loop.now() + SETTLING
  while true do
    local map, err = map_of(given, ask, "MAP")
    if loop.now() >= ends or not is_starting(given, ask, map) then
      return map, err
    end
    task.sleep(AGAIN)
  end
end

-- The map, the states of all groups and the state of the node that was asked; or nil and an error.
local function inspect(given, ask)
  local map, err = settled_map(given, ask)
  local own = map and state_of_node(given, ask)
  if not own then
    return nil, err or "the node has stopped responding"
  end
  return map, survey.run(map, maps.names(map), ask), own
end

local function show(given, ask)
  local map, told, own = inspect(given, ask)
  if not map then
    return files.complain(told)
  end
  local is_healthy = not own.candidate and shown.is_healthy(map, told, own.etcd)
  if given.format == "json" then
    print(json.encode({
      map = json.decode(maps.encode(map)), groups = json.object(told), etcd = own.etcd, healthy = is_healthy,
    }, "  "))
  else
    print(shown.render(map, told, own.etcd))
  end
  if own.candidate then
    return files.complain(own.candidate)
  end
  return is_healthy and 0 or files.EXIT_FAILURE
end

---For `lunode cluster wait groups`: why the deployment is not healthy and at rest yet. Runs in a task.
---@param given table  options: node, timeout
---@param ask lunode.cli.ask
---@return string? reason
function M.pending(given, ask)
  local map, told, own = inspect(given, ask)
  if not map or own.candidate then
    return map and own.candidate or told
  end
  return shown.problem(map, told, own.etcd) or shown.unsettled(map, told)
end

-- ---------------------------------------------------------------- changes

-- Whether the groups that an order names have yet to register.
local function lacks_groups(map, words)
  local verb = words[1]
  local function lacks(name)
    return not map.groups[name] or verb == "replace-group" and not map.groups[name].waiting
  end
  for i = 2, verb == "cancel" and 0 or #words do
    local name = verb == "rebalance" and words[i]:match "^([^=]+)=" or verb == "move" and i == 3 and words[i]
      or (verb == "replace-group" or verb:find "%-group$" and i == 2) and words[i]
    if name and lacks(name) then
      return true
    end
  end
  return false
end

-- The map as it is, and as an order would make it.
local function plan(given, ask, words)
  local ends = loop.now() + math.min(REGISTERING, math.max(SETTLING, given.timeout))
  while true do
    local before, err = map_of(given, ask, "MAP")
    local after
    if before then
      after, err = map_of(given, ask, "PLAN", table.unpack(words))
    end
    local is_final = after and after.version == before.version + 1 or not after
      and not (is_starting(given, ask, before) or before and (before.restoring or lacks_groups(before, words)))
    if is_final or loop.now() >= ends then
      return after and before, after or err
    end
    task.sleep(AGAIN)
  end
end

-- Waits until all of these moves have ended, and tells how far they are. A node that is asked may not have the map yet
-- that has them.
local function follow(given, ask, moves, slots, version)
  local progress, targets, ends = files.progress(), {}, loop.now() + given.timeout
  for _, move in ipairs(moves) do
    targets[move.to] = true
  end
  targets = sorted.keys(targets)
  local said = {}
  while loop.now() < ends do
    local map = map_of(given, ask, "MAP")
    local told, left = map and survey.run(map, targets, ask) or {}, 0
    local is_done = map ~= nil and map.version >= version
    for _, move in ipairs(map and map.moves or moves) do
      if move.id >= moves[1].id and move.id <= moves[#moves].id then
        is_done = false
        left = left + move.last - move.first + 1 - claims.taken(move, told)
      end
    end
    if is_done then
      return progress:close()
    end
    for _, line in ipairs(shown.troubles(told)) do
      if not said[line] then
        said[line] = true
        progress:close()
        print(line)
      end
    end
    progress:say(("%d of %d slots migrated"):format(slots - left, slots))
    task.sleep(AGAIN)
  end
  progress:close()
end

-- Whether the nodes get a newer map soon: theirs follows etcd's with a delay.
local function is_outdated(given, ask, version)
  local ends = loop.now() + SETTLING
  repeat
    task.sleep(AGAIN)
    local map = map_of(given, ask, "MAP")
    if map and map.version > version then
      return true
    end
  until loop.now() >= ends
  return false
end

-- Changes the map that a plan was made from. A node that registers changes the map, too: so the change is repeated as
-- long as the plan reads the same.
local function commit(given, ask, words, before, after, describe)
  local text = describe(before, after)
  for _ = 1, ATTEMPTS do
    local changed, err = map_of(given, ask, "CHANGE", ("%d"):format(before.version), table.unpack(words))
    if changed or not is_outdated(given, ask, before.version) then
      return changed, err
    end
    local next_move = before.next_move
    before, after = plan(given, ask, words)
    if not before or before.next_move ~= next_move or describe(before, after) ~= text then
      return nil, err
    end
  end
  return nil, "the map keeps changing; try again"
end

-- Whether replacements serve the slots that the map gives them.
local function are_serving(given, ask, names, version)
  local map = map_of(given, ask, "MAP")
  if not map or map.version < version then
    return false
  end
  local counts = maps.counts(map)
  for _, move in ipairs(map.moves) do
    if move.replaced then
      return false
    end
  end
  local told = survey.run(map, names, ask)
  for _, name in ipairs(names) do
    local one = told[name]
    if not (one and one.leader and one.number == map.groups[name].number and one.slots >= counts[name]) then
      return false
    end
  end
  return true
end

local function replace(given, ask, words, names)
  local before, after = plan(given, ask, words)
  if not before then
    return files.complain(after)
  end
  local told = survey.run(before, names, ask)
  local function describe(from, to)
    return shown.replacement(from, to, names, told)
  end
  print(describe(before, after))
  if given["dry-run"] then
    return 0
  elseif not files.confirm(given.yes) then
    return files.complain(NOT_CONFIRMED)
  end
  local changed, err = commit(given, ask, words, before, after, describe)
  if not changed then
    return files.complain(err)
  end
  local ends = loop.now() + given.timeout
  while not given["no-wait"] and not are_serving(given, ask, names, changed.version) do
    if loop.now() >= ends then
      return files.complain(NOT_IN_TIME:format(given.timeout))
    end
    task.sleep(AGAIN)
  end
  print(given["no-wait"] and "the replacement has begun" or "done")
  return 0
end

-- Whether a group is certainly not running, and another cluster waits to take its name.
local function is_lost(given, ask, name)
  local map = map_of(given, ask, "MAP")
  local group = map and map.groups[name]
  return group and group.waiting and group.waiting.is_down
end

-- Later groups take their release from one with slots, so the first one must not have missed a deploy.
local function has_other_release(ask, map, name)
  local state = survey.run(map, maps.names(map), ask)[name]
  return state ~= nil and state.release_differs
end

-- What a plan does. The text that is shown cannot be compared, because it also lists a group that has just registered.
---@param before lunode.groups.map
---@param after lunode.groups.map
---@return string
local function describe_moves(before, after)
  local lines = {}
  for i, move in ipairs((shown.new_moves(before, after))) do
    lines[i] = ("%d-%d %s %s"):format(move.first, move.last, move.from, move.to)
  end
  return table.concat(lines, "\n")
end

local function change(given, ask, words)
  local before, after = plan(given, ask, words)
  if not before then
    return files.complain(after)
  elseif words[1] == "add-group" and not before.slots[1] and has_other_release(ask, before, words[2]) then
    return files.complain(RELEASES_DIFFER)
  end
  local moves, slots = shown.new_moves(before, after)
  if words[1] ~= "cancel" then
    print(shown.plan(before, after))
  end
  if given["dry-run"] then
    return 0
  elseif slots > 0 and not files.confirm(given.yes) then
    return files.complain(NOT_CONFIRMED)
  end
  local changed, err = commit(given, ask, words, before, after, describe_moves)
  if not changed then
    return files.complain(err)
  elseif words[1] == "cancel" then
    print "cancelled; slots that have already migrated stay at their new group"
  elseif slots > 0 and not given["no-wait"] then
    local seconds = follow(given, ask, moves, slots, changed.version)
    if not seconds then
      return files.complain(NOT_IN_TIME:format(given.timeout))
    end
    local back = shown.way_back(moves)
    print(("done in %.1f s"):format(seconds) .. (back[1] and "; to revert:\n  " or "") .. table.concat(back, "\n  "))
  end
  return 0
end

-- ---------------------------------------------------------------- the verbs

M.VERBS = table.move(orders.VERBS, 1, #orders.VERBS, 3, { "groups", "backup" })

-- What GROUPS is told.
local function words_of(names, given)
  local words = table.move(names, 1, #names, 1, {})
  if given.rate then
    words[#words + 1], words[#words + 2] = "rate", ("%d"):format(given.rate)
  end
  return words
end

---@param names string[]  the verb, and what is behind it
---@param given table     options
---@return string?  what is wrong with them
function M.fault(names, given)
  if names[1] == "groups" then
    return names[2] and "groups takes no arguments" or nil
  elseif names[1] == "backup" then
    return #names ~= 2 and "backup needs one argument, the directory OUT" or nil
  end
  return select(2, orders.read(words_of(names, given)))
end

---Does what a verb says, in a task.
---@param names string[]
---@param given table  options: node, timeout, format, yes, dry-run, no-wait, rate
---@param ask lunode.cli.ask
---@return integer code
function M.run(names, given, ask)
  if names[1] == "groups" then
    return show(given, ask)
  elseif names[1] == "backup" then
    return require("lunode.datadir.groups_backup").run(names[2], function(...)
      return ask_any(given, ask, "GROUPS", ...)
    end, given.timeout)
  elseif names[1] == "replace-group" then
    return replace(given, ask, words_of(names, given), { table.unpack(names, 2) })
  elseif names[1] == "add-group" and is_lost(given, ask, names[2]) then
    return files.complain(NOT_ADDED:format(names[2], names[2]))
  elseif names[1] == "remove-group" and is_lost(given, ask, names[2]) then -- its slots can leave only a running group
    local code = replace(given, ask, { "replace-group", names[2] }, { names[2] })
    if code ~= 0 or given["dry-run"] then
      return code
    end
  end
  return change(given, ask, words_of(names, given))
end

return M
