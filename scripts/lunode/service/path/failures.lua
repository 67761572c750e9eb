-- The built-in operation service.failures: lists deferred work, and retries and drops the work that has failed.
-- It has no key, so in a sharded service each group answers for its own.

local arguments = require "lunode.service.tables.arguments"
local collections = require "lunode.util.collections"
local deferred = require "lunode.service.state.deferred"
local errors = require "lunode.rpc.errors"
local keyed = require "lunode.service.state.keyed"
local msgpack = require "lunode.msgpack"
local sorted = require "lunode.sorted"

local M = {}

M.NAME = "service.failures"
local CALLS, EFFECTS, FAILED = deferred.CALLS, deferred.EFFECTS, deferred.FAILED
local PAGE, PAGE_BYTES = 1000, 4 << 20 -- records, and bytes of their arguments, after which a list ends
local MAX_EXAMINED = 10000 -- marks of an index, without returning to the loop
local USAGE = errors.definite("EINVAL", M.NAME .. ' takes "LIST" and optionally the id to continue after, '
  .. '"PENDING" and optionally the cursor to continue after, or "RETRY" or "DROP" and an id')

local function prefix_of(id)
  return FAILED .. ("s1"):pack(id)
end

-- The records that this group serves.
local function each(machine, view, from, to)
  local step = view:scan(from, to or keyed.behind(FAILED))
  return function()
    for mark in step do
      local record = deferred.find(view, mark)
      if record and deferred.is_served(machine, record) then
        return record
      end
    end
  end
end

-- Nil if they are nested too deeply for a reply, so that one record cannot make the whole list fail.
local function arguments_of(record)
  local args = msgpack.array(deferred.arguments(record))
  return pcall(msgpack.encode, { { { { { args } } } } }) and args or nil -- reply, outcome, groups, page, record
end

local function describe(record)
  local effect = record.effect or {}
  local item = {
    id = record.id, kind = deferred.kind(record), name = record.name, key = record.key, args = arguments_of(record),
    error = record.error, queue = effect.queue,
  }
  if record.has_failed then
    item.failed_at = record.due / 1000
  else
    item.due_at, item.attempts = not effect.place and record.due / 1000 or nil, record.effect and (record.tries or 0)
    item.cursor = ("%s%016x%s"):format(deferred.mark(record):sub(1, 1), record.due, record.id)
  end
  return item
end

local function list(...)
  local page, bytes = {}, 0
  for _, records in ipairs { ... } do
    for record in records do
      page[#page + 1] = describe(record)
      bytes = bytes + #record.args + #(record.error or "") + #(record.key or "")
      if #page == PAGE or bytes >= PAGE_BYTES then
        return msgpack.array(page)
      end
    end
  end
  return msgpack.array(page)
end

---@param page table[]  a result of "LIST" or "PENDING"
---@return boolean  whether it may have ended at a limit
function M.is_full(page)
  return #page == PAGE or #msgpack.encode(page) >= PAGE_BYTES
end

-- The scheduled calls, then the effects and sends, each in the order of their times.
local function list_pending(op, cursor)
  local index, due, id = (cursor or CALLS .. ("0"):rep(16)):match("^([aj])(" .. ("%x"):rep(16) .. ")(.*)$")
  local from = keyed.behind(deferred.position(index or error(USAGE), tonumber(due, 16)) .. ("s1"):pack(id))
  return list(each(op.machine, op.rows, from, keyed.behind(index)),
    index == CALLS and each(op.machine, op.rows, EFFECTS, keyed.behind(EFFECTS)) or nil)
end

---@param op lunode.service.operation
---@return fun(ctx: lunode.service.context, verb: any, id: any): any
function M.handler(op)
  return function(_, verb, id)
    verb = type(verb) == "string" and verb:upper() or verb or "LIST"
    if id ~= nil and (type(id) ~= "string" or #id > 255) then
      error(USAGE)
    elseif verb == "LIST" then
      return list(each(op.machine, op.rows, id and keyed.behind(prefix_of(id)) or FAILED))
    elseif verb == "PENDING" then
      return list_pending(op, id)
    elseif not id or verb ~= "RETRY" and verb ~= "DROP" then
      error(USAGE)
    end
    local record = each(op.machine, op.rows, prefix_of(id), keyed.behind(prefix_of(id)))()
    if record then
      deferred.delete(op.rows, record)
    end
    if record and verb == "RETRY" then
      record.has_failed, record.tries, record.error, record.due = nil, nil, nil, deferred.time_of(op)
      deferred.add(op.machine, op.rows, record)
    end
    return record ~= nil
  end
end

---Iterates over the first page of failed records.
---@param machine lunode.service.machine
---@return fun(): lunode.service.deferred?
function M.first(machine)
  local step, left = each(machine, machine.store, FAILED), PAGE
  return function()
    left = left - 1
    return left >= 0 and step() or nil
  end
end

---Describes the pending work that new code could not run.
---@param machine lunode.service.machine
---@param new lunode.service
---@param pause? fun()  is called after each page of marks; without it, the search ends after MAX_EXAMINED
---@return string?
function M.orphans(machine, new, pause)
  local old, rules = machine.code and machine.has_write_sets and machine.code.definition, new.argument_rules or {}
  local changed = {} -- how many items each change breaks
  for _, kind in ipairs(old and { "deferrable", "effects" } or {}) do
    for name in pairs(assert(old)[kind]) do -- into another table: the order does not show
      local has_new_rules = kind == "deferrable" and rules[name]
        and not collections.equal(rules[name], (assert(old).argument_rules or {})[name])
      changed[kind .. " " .. name] = (has_new_rules or not new[kind][name]) and 0 or nil
    end
  end
  local parts, is_partial = {}, false
  local function count(kind, name, record, gets_outcome)
    local what = name and kind .. " " .. name
    if changed[what]
      and not (new[kind][name] and arguments.accepts(rules[name], deferred.arguments(record), gets_outcome)) then
      changed[what] = changed[what] + 1
    end
  end
  for _, index in ipairs(next(changed) and { CALLS, EFFECTS } or {}) do
    local marks = 0 -- those of cancelled work count too, as they may be the most
    for mark in machine.store:scan(index, keyed.behind(index)) do
      local record = deferred.find(machine.store, mark)
      if record and deferred.is_served(machine, record) then
        count(deferred.kind(record) == "effect" and "effects" or "deferrable", record.name, record, false)
        count("deferrable", record.effect and record.effect.done, record, true)
        count("deferrable", record.effect and record.effect.failed, record, true)
      end
      marks = marks + 1
      if pause and marks % PAGE == 0 then
        pause()
      elseif marks == MAX_EXAMINED then
        is_partial = true
        break
      end
    end
  end
  for _, what in ipairs(sorted.keys(changed)) do
    local kind, name = what:match "(%S+) (.*)"
    parts[#parts + 1] = changed[what] > 0
      and ("%s%s (%d)"):format(name, new[kind][name] and " with its old `arguments`" or "", changed[what]) or nil
  end
  return parts[1] and ("the new code lacks what pending work needs: %s. That work will fail; to run it, restore "
    .. "what it needs and retry it with service.failures"):format(table.concat(parts, ", "))
    or is_partial and ("the new code removes or changes an operation or an effect, and only the first %d items of "
      .. "pending work were checked for it; --dry-run checks all"):format(MAX_EXAMINED) or nil
end

return M
