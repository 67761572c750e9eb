-- The built-in operation service.failures: lists, retries and drops the scheduled calls and effects that have failed.
-- It has no key, so in a sharded service each group answers for its own.

local deferred = require "lunode.service.deferred"
local errors = require "lunode.rpc.errors"
local keyed = require "lunode.service.keyed"
local msgpack = require "lunode.msgpack"

local M = {}

M.NAME = "service.failures"
local FAILED = deferred.FAILED
local PAGE, PAGE_BYTES = 1000, 4 << 20 -- records, and bytes of their arguments, after which a list ends
local USAGE = errors.definite("EINVAL", M.NAME .. ' takes "LIST" and optionally the id to continue after, '
  .. 'or "RETRY" or "DROP" and an id')

local function prefix_of(id)
  return FAILED .. ("s1"):pack(id)
end

-- The failed records that this group serves.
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

local function list(op, after)
  local page, bytes = {}, 0
  for record in each(op.machine, op.rows, after and keyed.behind(prefix_of(after)) or FAILED) do
    page[#page + 1] = {
      id = record.id, kind = record.effect and "effect" or "call", name = record.name, key = record.key,
      args = arguments_of(record), error = record.error, failed_at = record.due / 1000,
    }
    bytes = bytes + #record.args + #record.error + #(record.key or "")
    if #page == PAGE or bytes >= PAGE_BYTES then
      break
    end
  end
  return msgpack.array(page)
end

---@param op lunode.service.operation
---@return fun(ctx: lunode.service.context, verb: any, id: any): any
function M.handler(op)
  return function(_, verb, id)
    verb = type(verb) == "string" and verb:upper() or verb or "LIST"
    if id ~= nil and (type(id) ~= "string" or #id > 255) then
      error(USAGE)
    elseif verb == "LIST" then
      return list(op, id)
    elseif not id or verb ~= "RETRY" and verb ~= "DROP" then
      error(USAGE)
    end
    local record = each(op.machine, op.rows, prefix_of(id), keyed.behind(prefix_of(id)))()
    if record then
      deferred.delete(op.rows, record)
    end
    if record and verb == "RETRY" then
      record.has_failed, record.tries, record.error, record.due = nil, nil, nil, deferred.time_of(op)
      deferred.put(op.machine, op.rows, record)
    end
    return record ~= nil
  end
end

---The number of failed records, up to a page of them.
---@param machine lunode.service.machine
---@return integer
function M.count(machine)
  local count = 0
  for _ in each(machine, machine.store, FAILED) do
    count = count + 1
    if count == PAGE then
      break
    end
  end
  return count
end

return M
