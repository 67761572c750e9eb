-- The consoles of several nodes as one backend of a prompt: evaluates on all of them at once, and shows a row for each.

local json = require "lunode.repl.json"
local remotes = require "lunode.repl.remote"
local task = require "lunode.task"

local M = {}

---@class lunode.repl.members : lunode.repl.backend
---@field private list { id: string, path: string, remote: lunode.repl.remote? }[]
---@field private seconds number
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.members" }

-- A member that has restarted is attached again, with new globals.
local function attach(self, member)
  local err
  if not member.remote or member.remote.gone then
    member.remote, err = remotes.open(member.path, self.seconds, member.id .. ": ")
  end
  return member.remote, err
end

local function eval_on(self, member, code, format)
  local remote, err = attach(self, member)
  return remote and remote:eval(code, format) or { status = "down", text = err }
end

local function row_of(id, outcome, width, is_json)
  if is_json then
    local field = outcome.status == "ok" and '"results":[' .. outcome.text:gsub("\n", ",") .. "]"
      or '"error":' .. json.encode(outcome.text)
    return ('{"member":%s,"status":"%s",%s}'):format(json.encode(id), outcome.status, field)
  end
  local text = outcome.status == "ok" and outcome.text or outcome.status .. ": " .. outcome.text
  return ((id .. (" "):rep(width - #id) .. text:gsub("\n", "\n" .. (" "):rep(width))):gsub(" +$", ""))
end

---@param code string
---@param format lunode.repl.format
---@return lunode.repl.outcome  "ok" only if every member has evaluated the code without an error
function methods:eval(code, format)
  local workers, width = {}, #"MEMBER  "
  local _ <close> = setmetatable({}, { __close = function()
    for _, worker in ipairs(workers) do
      worker:cancel()
    end
  end })
  for i, member in ipairs(self.list) do
    workers[i] = task.spawn(eval_on, self, member, code, format)
  end
  local rows, failed, has_output, note = { not format.json and "MEMBER  RESULT" or nil }, {}, false, nil
  for i, member in ipairs(self.list) do
    local outcome = workers[i]:join()
    rows[#rows + 1] = row_of(member.id, outcome, width, format.json)
    failed[#failed + 1] = outcome.status ~= "ok" and member.id or nil
    has_output, note = has_output or outcome.text ~= "", note or outcome.note
  end
  if has_output then
    print(table.concat(rows, "\n"))
  end
  local text = failed[1] and "failed on " .. table.concat(failed, ", ") or ""
  return { status = failed[1] and "error" or "ok", text = text, note = note }
end

---@param before string
---@return lunode.repl.completion
function methods:complete(before)
  for _, member in ipairs(self.list) do
    if attach(self, member) then
      return member.remote:complete(before)
    end
  end
  return { insert = "", names = {} }
end

function methods:close()
  for _, member in ipairs(self.list) do
    if member.remote then
      member.remote:close()
    end
  end
end

---Attaches to the members that are running. In a task.
---@param list { id: string, path: string }[]
---@param seconds number  that an evaluation may take
---@return lunode.repl.members? members  nil if none is running
---@return string? err
function M.open(list, seconds)
  local self, err = setmetatable({ list = list, seconds = seconds, name = "cluster" }, metatable), nil
  for _, member in ipairs(list) do
    err = select(2, attach(self, member))
    if not err then
      return self
    end
  end
  return nil, err
end

return M
