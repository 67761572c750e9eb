-- The status of a custom node without Raft. It has no leader that knows all members, so each console is asked.

local collections = require "lunode.collections"

local M = {}

local function missing_link(answer, down)
  for _, id in ipairs(answer.has_links and answer.others or {}) do
    if not (down[id] or collections.index_of(answer.connected, id)) then
      return "it has no connection to " .. id
    end
  end
end

---@param nodes { id: string?, address: string }[]
---@param ask fun(node: table): table?, string?  the step `status` of node/release/steps
---@param data string  the directory in the command line
---@return table? status  with the fields of RAFT STATUS that apply; nil if no such node answers
function M.get(nodes, ask, data)
  local answers, down, newest = {}, {}, nil
  for i, node in ipairs(nodes) do
    local answer, err = ask(node)
    answers[i], down[node.id or node.address] = answer, err
    local highest = newest and newest.generation or -1
    if answer and answer.generation > highest then
      newest = answer
    end
  end
  if not newest or newest.has_raft ~= false then
    return nil
  end
  local members, behind = {}, {}
  for i, node in ipairs(nodes) do
    local answer = answers[i]
    local id = node.id or node.address
    if answer and answer.id then
      id = answer.id
    end
    local problem = down[id] or answer.problem or missing_link(answer, down)
    local is_behind = answer and answer.committed ~= newest.committed
    local state = is_behind and "other code" or "ok"
    if problem then
      state = answer and "unhealthy" or "unreachable"
    end
    members[i] = { id = id, state = state, problem = problem, code = answer and answer.code }
    members[i].rollback = answer and not is_behind and answer.previous or nil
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
