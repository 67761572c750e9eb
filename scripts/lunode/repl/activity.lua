-- What a process is doing: the prompt's tasks() and connections(). Both yield to the loop during a long list.

local listing = require "lunode.repl.listing"
local source_lines = require "lunode.repl.source_lines"
local task = require "lunode.task"

local M = {}

local BETWEEN_YIELDS = 200 -- items
local MAX_FRAMES, MAX_GROUPS = 30, 50
local TASK_MODULES = debug.getinfo(task.sleep, "S").source:match "^(.*)%.lua$"

local function take_turns(count)
  if count % BETWEEN_YIELDS == 0 and task.current() then
    task.yield()
  end
end

local function address(host, port)
  return host and (port == 0 and host or (host:find ":" and "[%s]:%d" or "%s:%d"):format(host, port)) or nil
end

-- ---------------------------------------------------------------- tasks

local function name_in(container, fn)
  for name, value in next, type(container) == "table" and container or {} do
    if value == fn then
      return name
    end
  end
end

-- The call into lunode.task at a level of the stack, such as "task.sleep(5)" or "stream:read_line from 10.0.0.1:7000".
local function describe_wait(module, thread, level, info)
  local _, first = debug.getlocal(thread, level, 1)
  local name = name_in(module, info.func)
  if name then
    return ("task.%s(%s)"):format(name, type(first) == "number" and first or "")
  end
  local meta = type(first) == "table" and debug.getmetatable(first) or {}
  local kind = tostring(meta.__name or "task"):match "[^.]+$"
  name = name_in(meta.__index, info.func) or info.name or "wait"
  local peer = kind == "stream" and address(first:peer())
  return ("%s:%s()%s"):format(kind, name, peer and " with " .. peer or "")
end

local function describe_task(module, one, id, with_locals)
  local thread, stack, locals, wait = one.thread, {}, {}, nil
  for level = 0, MAX_FRAMES do
    local info = debug.getinfo(thread, level, "Slnf")
    if not info then
      break
    elseif info.source:sub(1, #TASK_MODULES) == TASK_MODULES then
      wait = not stack[1] and one.state == "waiting" and not info.source:find "scheduler%.lua$"
        and describe_wait(module, thread, level, info) or wait
    elseif info.what ~= "C" then
      local source = info.source:match "^@(.*)" or info.short_src
      stack[#stack + 1] = ("%s:%d%s"):format(listing.short_path(source), info.currentline,
        info.name and " in " .. info.name or "")
      for _, text in ipairs(with_locals and source_lines.describe_locals(thread, level) or {}) do
        locals[#stack] = (locals[#stack] or "") .. "\n      " .. text
      end
    end
  end
  return {
    id = id, state = one.state, waits_for = wait or one.state == "waiting" and "a callback" or nil,
    has_timeout = one.timed or one.scope ~= false, stack = stack, locals = with_locals and locals or nil,
  }
end

-- Tasks in the same place are printed once.
local function format_tasks(tasks)
  local groups, group_of, lines = {}, {}, {}
  for _, one in ipairs(tasks) do
    local what = one.waits_for and "waiting for " .. one.waits_for or one.state
    local frames = {}
    for i, frame in ipairs(one.stack) do
      frames[i] = frame .. (one.locals and one.locals[i] or "")
    end
    local stack = table.concat(frames, "\n    ")
    local key = what:gsub("%(.*", "") .. stack
    if not group_of[key] then
      group_of[key] = { first = one, what = what, stack = stack, count = 0 }
      groups[#groups + 1] = group_of[key]
    end
    group_of[key].count = group_of[key].count + 1
  end
  for i = 1, math.min(#groups, MAX_GROUPS) do
    local group = groups[i]
    lines[i] = ("task %d%s: %s%s%s"):format(group.first.id,
      group.count > 1 and (" and %d more"):format(group.count - 1) or "", group.what,
      group.first.waits_for and not group.first.has_timeout and ", without a timeout" or "",
      group.stack ~= "" and "\n    " .. group.stack or "")
  end
  lines[#lines + 1] = #groups > MAX_GROUPS and "… and more in the returned table" or nil
  lines[#lines + 1] = ("%d task%s"):format(#tasks, #tasks == 1 and "" or "s")
  return table.concat(lines, "\n")
end

---The tasks that have not ended, oldest first, except the caller and the prompt's own.
---@param load? fun(name: string): any  the `require` of a simulated node
---@return { id: integer, state: string, waits_for: string?, has_timeout: boolean, stack: string[] }[]
function M.tasks(load)
  local is_simulated = load ~= nil -- the locals of a real node may be secrets
  load = load or require
  local by_id, ids, tasks = {}, {}, {}
  for one, id in next, load("lunode.task.scheduler").live do
    by_id[id], ids[#ids + 1] = one, id
  end
  table.sort(ids)
  for i, id in ipairs(ids) do
    local one = by_id[id]
    local record = one.thread and one ~= task.current() and describe_task(load "lunode.task", one, id, is_simulated)
    if record and not (record.stack[1] or ""):find "^lunode/repl/" then
      tasks[#tasks + 1] = record
    end
    take_turns(i)
  end
  return listing.new(tasks, format_tasks)
end

-- ---------------------------------------------------------------- connections

---The connections of the process, as `conn:stats()` with `address`, `peer` and `tls`.
---@param load? fun(name: string): any  the `require` of a simulated node
---@return table[]
function M.connections(load)
  local connections = {}
  for i, handle in ipairs((load or require)("lunode.loop").handles()) do
    if getmetatable(handle).__name == "lunode.conn" then
      local conn = handle --[[@as lunode.conn]]
      local record = conn:stats() --[[@as table]]
      record.address, record.peer, record.tls = address(conn:sock()), address(conn:peer()), conn:tls() ~= nil
      connections[#connections + 1] = record
    end
    take_turns(i)
  end
  local header = { "FD", "LOCAL", "PEER", "STATE", "TLS", "READ", "WRITTEN", "QUEUED" }
  return listing.table(connections, header, function(c)
    return {
      c.fd, c.address or "-", c.peer or "-", c.state, c.tls and "yes" or "no", c.bytes_read, c.bytes_written, c.queued,
    }
  end)
end

return M
