-- The status of a custom node without Raft. It has no leader that knows all members, so each console is asked.
-- Discovered members whose consoles are elsewhere are asked through one that is here.

local collections = require "lunode.util.collections"
local sorted = require "lunode.sorted"

local M = {}

---@class lunode.cli.peer_answer
---@field id string
---@field answer table?
---@field err string?

local function missing_link(answer, expected, down)
  for _, id in ipairs(answer.has_links and expected or {}) do
    if not (id == answer.id or down[id] or collections.index_of(answer.connected, id)) then
      return "it has no connection to " .. id
    end
  end
end

-- Adds the members that a discovering one is connected to. Returns why it cannot.
local function add_discovered(list, node, ask)
  local is_listed = {}
  for _, member in ipairs(list) do
    is_listed[member.id] = true
  end
  local answers, err = ask(node, "survey")
  if not answers then
    return ("it has not reported on the other members: %s"):format(err)
  end
  for _, id in ipairs(sorted.keys(answers)) do
    if not is_listed[id] then
      local answer = answers[id] or nil
      list[#list + 1] = { id = id, answer = answer, err = not answer and "it is connected, but does not answer" or nil }
    end
  end
end

---@return lunode.cli.peer_answer[]
local function ask_all(nodes, ask)
  local list, discoverer, its_answer = {}, nil, nil
  for i, node in ipairs(nodes) do
    local answer, err = ask(node, "release", "status")
    list[i] = { id = answer and answer.id or node.id or node.address, answer = answer, err = err }
    if answer and answer.discovers then
      discoverer, its_answer = node, answer
    end
  end
  if its_answer then
    its_answer.problem = add_discovered(list, discoverer, ask) or its_answer.problem
    table.sort(list, function(one, other) return one.id < other.id end)
  end
  return list
end

---@param nodes { id: string?, address: string }[]
---@param ask fun(node: table, method: string, ...: any): table?, string?  calls a console
---@param data string  the directory in the command line
---@return table? status  with the fields of RAFT STATUS that apply; nil if no such node answers
function M.get(nodes, ask, data)
  local list, ids, down, newest = ask_all(nodes, ask), {}, {}, nil
  for i, member in ipairs(list) do
    local answer = member.answer
    ids[i], down[member.id] = member.id, member.err
    local highest = newest and newest.generation or -1
    if answer and answer.generation > highest then
      newest = answer
    end
  end
  if not newest or newest.has_raft ~= false then
    return nil
  end
  local members, behind = {}, {}
  for i, member in ipairs(list) do
    local id, answer, problem = member.id, member.answer, member.err
    if answer then
      problem = answer.problem or missing_link(answer, answer.others, down)
    end
    if answer and answer.discovers then
      problem = problem or missing_link(answer, ids, down)
    end
    local is_behind = answer and answer.committed ~= newest.committed
    local state = is_behind and "other code" or "ok"
    if problem then
      state = answer and "unhealthy" or "unreachable"
    end
    members[i] = { id = id, state = state, problem = problem, code = answer and answer.code }
    members[i].failure = answer and answer.failure
    members[i].rollback = answer and not is_behind and answer.previous or nil
    if answer and answer.suspicion and not problem then
      members[i].warning = ("%s may be cut off: %s"):format(id, answer.suspicion)
    end
    if is_behind then
      behind[#behind + 1] = id
    end
  end
  local advice
  if behind[1] then
    local command = require("lunode.cli.deploy").catch_up(newest.committed, data)
    advice = ("out of date: %s; run `%s`"):format(table.concat(behind, ", "), command)
  end
  return { name = newest.name, has_raft = false, members = members, advice = advice }
end

return M
