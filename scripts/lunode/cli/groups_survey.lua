-- Asks the members of a sharded deployment for their state, with GROUPS SELF. Prints nothing.
local dial_options = require "lunode.cli.dial_options"
local json = require "lunode.json"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local TIMEOUT = 3 -- seconds for a member's answer
local MAX_CONCURRENT = 50 -- groups

-- A cluster that waits to replace a group may have the address of an old member, and does not speak for the group.
---@param where string
---@param ask lunode.cli.ask
---@return table? state
local function ask_member(where, ask)
  local node = dial_options.node(where)
  local text = node and ask(node, TIMEOUT, "GROUPS", "SELF")
  local state = text and json.decode(text)
  if type(state) == "table" and not state.candidate then
    state.leader = state.leader ~= json.null and state.leader or nil
    return state
  end
end

---@param state table?
---@return string?
local function problem_of(state)
  if not state then
    return "down"
  end
  return state.health or not state.leader and "cut off" or nil
end

---@param names string[]
---@param fn fun(name: string)
local function concurrently(names, fn)
  local tasks = {}
  for i, name in ipairs(names) do
    tasks[i] = task.spawn(fn, name)
  end
  for _, running in ipairs(tasks) do
    running:join()
  end
end

-- Asks all members, because only a member itself knows that it has diverged or lacks the map. The leader's answer
-- stands for the group: only the leader knows why a migration is blocked.
---@param group lunode.groups.group
---@param ask lunode.cli.ask
---@return table? state
local function ask_group(group, ask)
  local ids, states = sorted.keys(group.nodes), {}
  concurrently(ids, function(id)
    states[id] = ask_member(group.nodes[id], ask)
  end)
  local found, unwell, oldest_map = nil, json.object {}, nil
  for _, id in ipairs(ids) do
    local state = states[id]
    found = found and found.leader and found or state or found
    unwell[id] = problem_of(state)
    oldest_map = state and state.map and math.min(state.map, oldest_map or state.map) or oldest_map
  end
  found = found and states[found.leader] or found
  if found then
    for id in (found.down or ""):gmatch "%S+" do -- its leader does not hear from it
      unwell[id] = unwell[id] or "down"
    end
    found.unwell, found.map = unwell, oldest_map
  end
  return found
end

-- After an interrupted deploy, each group agrees with its own log. One without slots reports a difference itself,
-- unless no group has slots yet.
local function compare_releases(map, states)
  local compared, names = {}, {}
  for _, state in pairs(states) do -- in any order
    if state.release and (state.slots > 0 or not map.slots[1]) then
      compared[#compared + 1] = state
      names[state.release] = true
    end
  end
  if sorted.keys(names)[2] then
    for _, state in ipairs(compared) do
      state.release_differs = true
    end
  end
end

---The states of groups, by name: GROUPS SELF, with `unwell` (the members' problems by id) and, as `map`, the oldest map
---version among the members. A group is absent if none of its members answers. Runs in a task.
---@param map lunode.groups.map
---@param names string[]
---@param ask lunode.cli.ask
---@return table<string, table>
function M.run(map, names, ask)
  local states, permits = {}, task.semaphore(MAX_CONCURRENT)
  concurrently(names, function(name)
    local permit <close> = permits:acquire() -- luacheck: ignore 211
    states[name] = map.groups[name] and ask_group(map.groups[name], ask)
  end)
  compare_releases(map, states)
  return states
end

return M
