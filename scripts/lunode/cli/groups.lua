-- The verbs of `lunode cluster` about groups that share the slots: shows them, and has slots moved. It asks a node,
-- with GROUPS, which has the map changed. The groups move slots by themselves, also when this program has ended.
local files = require "lunode.cli.files"
local json = require "lunode.json"
local loop = require "lunode.loop"
local options = require "lunode.cli.options"
local orders = require "lunode.groups.orders"
local maps = require "lunode.groups.map"
local shown = require "lunode.cli.groups_table"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local PATIENCE = 3   -- seconds that the nodes of a group have
local AT_A_TIME = 50 -- groups that are asked
local AGAIN = 0.5    -- seconds between two looks
local SETTLING = 5   -- seconds in which groups that have just been started are there
local ATTEMPTS = 5   -- to change a map that changes meanwhile

local NOT_CONFIRMED = "nothing was changed: that was no yes (--yes says so without being asked)"
local NOT_IN_TIME = "not within %g s; it goes on, see `lunode cluster groups`"

---@alias lunode.cli.ask fun(node: table, limit: number, ...: string): string?, string?  sends a command to a node

-- Who has just started groups is told too early that there are none.
local function is_settling(err)
  return err and (err:find("try again", 1, true) or err:find("there is no group", 1, true)
    or err:find("no map of the groups", 1, true)) ~= nil
end

-- The first of the nodes that answers.
local function ask_any(given, ask, ...)
  local first_err
  for _, node in ipairs(given.node) do
    local reply, err = ask(node, given.timeout, ...)
    if reply then
      return reply
    end
    first_err = is_settling(err) and err or first_err or err -- one that is down says nothing of the others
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

-- A cluster that waits to replace a group may have the address of an old member, and does not speak for the group.
local function ask_node(where, ask)
  local address = where and options.address(where)
  local text = address and ask({ address = where, host = address.host, port = address.port }, PATIENCE,
    "GROUPS", "SELF")
  local one = text and json.decode(text)
  if type(one) == "table" and not one.candidate then
    one.leader = one.leader ~= json.null and one.leader or nil
    return one
  end
end

-- What a group says of itself: its leader, who knows why slots do not come; else another of its nodes.
local function ask_group(group, ask)
  local found
  for _, id in ipairs(sorted.keys(group.nodes)) do
    found = ask_node(group.nodes[id], ask) or found
    if found and found.leader then
      return found.leader ~= id and ask_node(group.nodes[found.leader], ask) or found
    end
  end
  return found
end

local function complaint_of(one)
  return not one and "down" or one.diverged and "diverged" or one.full and "disk full"
    or not one.leader and "cut off" or nil
end

-- As ask_group, with `unwell`: what is wrong with members, by id. Only a member itself knows that it has diverged.
local function ask_whole_group(group, ask)
  local ids, tasks, answers, unwell = sorted.keys(group.nodes), {}, {}, json.object {}
  for i, id in ipairs(ids) do
    tasks[i] = task.spawn(function()
      answers[id] = ask_node(group.nodes[id], ask)
    end)
  end
  for _, asking in ipairs(tasks) do -- none, for a group that waits to be restored
    asking:join()
  end
  local found
  for _, id in ipairs(ids) do
    found = found and found.leader and found or answers[id] or found
    unwell[id] = complaint_of(answers[id])
  end
  found = found and answers[found.leader] or found
  if found then
    for id in (found.down or ""):gmatch "%S+" do -- its leader does not hear from it
      unwell[id] = unwell[id] or "down"
    end
    found.unwell = unwell
  end
  return found
end

-- By group; `only`: those that have a field here.
local function ask_groups(map, ask, only)
  local told, permits, tasks = {}, task.semaphore(AT_A_TIME), {}
  for _, name in ipairs(maps.names(map)) do
    if not only or only[name] then
      tasks[#tasks + 1] = task.spawn(function()
        local permit <close> = permits:acquire() -- luacheck: ignore 211
        told[name] = (only and ask_group or ask_whole_group)(map.groups[name], ask)
      end)
    end
  end
  for _, asking in ipairs(tasks) do
    asking:join()
  end
  return told
end

-- The map, once the first group has its slots.
local function settled_map(given, ask)
  local ends = loop.now() + SETTLING
  while true do
    local map, err = map_of(given, ask, "MAP")
    local first = map and map.moves[1]
    if loop.now() >= ends or map and next(map.groups) and not (first and not first.from)
      or err and not is_settling(err) then
      return map, err
    end
    task.sleep(AGAIN)
  end
end

local function show(given, ask)
  local map, err = settled_map(given, ask)
  local own = map and ask_any(given, ask, "GROUPS", "SELF")
  if not own then
    return files.complain(err or "the node answers no more")
  end
  own = json.decode(own)
  local told, etcd = ask_groups(map, ask), own.etcd
  if given.format == "json" then
    print(json.encode({ map = json.decode(maps.encode(map)), groups = json.object(told), etcd = etcd }, "  "))
  else
    print(shown.render(map, told, etcd))
  end
  if own.candidate then
    return files.complain(own.candidate)
  end
  return shown.is_healthy(map, told, etcd) and 0 or files.EXIT_FAILURE
end

-- ---------------------------------------------------------------- changes

-- The map as it is, and as an order would make it.
local function plan(given, ask, words)
  local ends = loop.now() + SETTLING
  local before, after, err
  repeat
    before, err = map_of(given, ask, "MAP")
    if before then
      after, err = map_of(given, ask, "PLAN", table.unpack(words))
    end
    if after and after.version == before.version + 1 or err and not is_settling(err) then
      break
    end
    task.sleep(AGAIN)
  until loop.now() >= ends
  return after and before, after or err
end

local function is_confirmed(given)
  if given.yes then
    return true
  end
  io.stdout:write "Go on? (yes or no) "
  io.stdout:flush()
  return io.read("l") == "yes"
end

-- Waits until all of these moves have ended, and tells how far they are. A node that is asked may not have the map yet
-- that has them.
local function follow(given, ask, moves, slots, version)
  local progress, targets, ends = files.progress(), {}, loop.now() + given.timeout
  for _, move in ipairs(moves) do
    targets[move.to] = true
  end
  local said = {}
  while loop.now() < ends do
    local map = map_of(given, ask, "MAP")
    local told, left = map and ask_groups(map, ask, targets) or {}, 0
    local is_done = map ~= nil and map.version >= version
    for _, move in ipairs(map and map.moves or moves) do
      if move.id >= moves[1].id and move.id <= moves[#moves].id then
        is_done = false
        left = left + move.last - move.first + 1 - shown.taken(move, told)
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
    progress:say(("%d of %d slots have moved"):format(slots - left, slots))
    task.sleep(AGAIN)
  end
  progress:close()
end

-- Changes the map that a plan was made from. A node that registers changes the map, too: so the change is repeated as
-- long as the plan reads the same.
local function commit(given, ask, words, before, after, describe)
  local text = describe(before, after)
  for _ = 1, ATTEMPTS do
    local changed, err = map_of(given, ask, "CHANGE", ("%d"):format(before.version), table.unpack(words))
    if changed or not err:find("has changed meanwhile", 1, true) then
      return changed, err
    end
    task.sleep(AGAIN)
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
  for _, name in ipairs(names) do
    local one = map.groups[name] and ask_group(map.groups[name], ask)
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
  local told = {}
  for _, name in ipairs(names) do
    told[name] = ask_group(before.groups[name], ask)
  end
  local function describe(from, to)
    return shown.replacement(from, to, names, told)
  end
  print(describe(before, after))
  if given["dry-run"] then
    return 0
  elseif not is_confirmed(given) then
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

-- Whether add-group means a new cluster whose name still belongs to a group that is certainly not running.
local function adds_replacement(given, ask, name)
  local map = map_of(given, ask, "MAP")
  local group = map and map.groups[name]
  return group and group.waiting and group.waiting.is_down
end

local function change(given, ask, words)
  local before, after = plan(given, ask, words)
  if not before then
    return files.complain(after)
  end
  local moves, slots = shown.new_moves(before, after)
  if words[1] ~= "cancel" then
    print(shown.plan(before, after))
  end
  if given["dry-run"] then
    return 0
  elseif slots > 0 and not is_confirmed(given) then
    return files.complain(NOT_CONFIRMED)
  end
  local changed, err = commit(given, ask, words, before, after, shown.plan)
  if not changed then
    return files.complain(err)
  elseif words[1] == "cancel" then
    print "the moves stop: what has moved stays, the rest is where it was"
  elseif slots > 0 and not given["no-wait"] then
    local seconds = follow(given, ask, moves, slots, changed.version)
    if not seconds then
      return files.complain(NOT_IN_TIME:format(given.timeout))
    end
    local back = shown.way_back(moves)
    print(("done in %.1f s"):format(seconds) .. (back[1] and "; the way back:\n  " or "") .. table.concat(back, "\n  "))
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
    return names[2] and "groups: nothing more is needed" or nil
  elseif names[1] == "backup" then
    return #names ~= 2 and "backup: the directory OUT is needed" or nil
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
    return require("lunode.cli.groups_backup").run(names[2], function(...)
      return ask_any(given, ask, "GROUPS", ...)
    end, given.timeout)
  elseif names[1] == "replace-group" then
    return replace(given, ask, words_of(names, given), { table.unpack(names, 2) })
  elseif names[1] == "add-group" and adds_replacement(given, ask, names[2]) then
    local code = replace(given, ask, { "replace-group", names[2] }, { names[2] })
    if code ~= 0 or given["dry-run"] then
      return code
    end
  end
  return change(given, ask, words_of(names, given))
end

return M
