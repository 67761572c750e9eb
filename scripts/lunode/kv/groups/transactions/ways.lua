-- Which commands cross slots, for clients that know no cluster. Where one group has all
-- their keys they go there as they are, and are one entry.
local across = require "lunode.kv.groups.across"
local key_slots = require "lunode.kv.groups.key_slots"
local log_commands = require "lunode.kv.log_commands"
local plans = require "lunode.kv.groups.transactions.plan"
local resp = require "lunode.resp"
local slot = require "lunode.slot"

local M = {}

local NOT_SPLIT = resp.error(
  "CROSSSLOT Keys of this command must be in one slot, even in a cross-group transaction")

local EXEC, WATCH, WATCHED_EXEC = log_commands.find_own "exec", log_commands.find_own "watch",
  log_commands.find_own "watched_exec"

local function all_served(groups, entry, args)
  local served = groups.ownership.served
  return not key_slots.visit(entry, args, function(at)
    return not served[at]
  end)
end

local function group_of_all(groups, entry, args)
  local name
  local is_spread = key_slots.visit(entry, args, function(at)
    local own = groups:route(at) or ""
    name = name or own
    return own ~= name
  end)
  return not is_spread and name or nil
end

local exec = { step = 1, is_by_keys = true, of_transactions = true }

function exec:is_here(groups, args)
  return all_served(groups, EXEC, args)
end

function exec:group(groups, args)
  return group_of_all(groups, EXEC, args)
end

-- An EXEC behind a WATCH. If all is about one slot, the group that has it looks after it; else this node knows which
-- keys are watched, as they may be in groups that have nothing else to do with it.
local watched_exec = { step = 1, is_by_keys = true, of_transactions = true }

---Returns the keys that a session watches, and forgets them.
---@param session lunode.kv.session
---@return string[]
function M.take_watched(session)
  local list = session.watched_keys or {}
  session.watched_keys = nil
  return list
end

function watched_exec.prepare(session, args)
  args.watched = M.take_watched(session)
end

-- The slot of all keys; nil: they are in several. Clients that know Redis Cluster have none of these.
local function only_slot(args)
  local watched, first = args.watched or {}, nil
  for _, key in ipairs(watched) do
    first = first or slot.of(key)
    if slot.of(key) ~= first then
      return nil
    end
  end
  local differs = key_slots.visit(WATCHED_EXEC, args, function(at)
    first = first or at
    return at ~= first
  end)
  return not differs and first or nil
end

function watched_exec:is_here(groups, args)
  local at = only_slot(args)
  return at ~= nil and groups.ownership.served[at] or false
end

function watched_exec:group(groups, args)
  local at = only_slot(args)
  return at and groups:route(at)
end

-- Each group watches its own keys, under the same id.
local watch = { step = 1, combine = across.WATCH.combine }

function watch.prepare(session, args)
  local list = session.watched_keys or {}
  session.watched_keys = table.move(args, 2, #args, #list + 1, list)
end

function watch:is_here(groups, args)
  return all_served(groups, WATCH, args)
end

function watch:group(groups, args)
  return group_of_all(groups, WATCH, args)
end

function watch:split(groups, args)
  local parts = across.WATCH:split(groups, table.move(args, 2, #args, 1, {}))
  for _, part in ipairs(parts) do
    table.insert(part.args, 1, args[1])
  end
  return parts
end

local WAYS = { exec = exec, watched_exec = watched_exec, watch = watch }

---How a command is spread over several groups; false: it is not.
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.kv.way|false
function M.of(_, entry, args)
  return WAYS[entry.name] or across.way_of(entry, args, true)
end

---Why a command cannot be a part of a transaction: its keys have to be in one slot, wherever slots are for now. nil: it
---can.
---@param entry lunode.kv.entry
---@param args string[]
---@return lunode.resp.raw?
function M.refusal(_, entry, args)
  local way = plans.way_of(entry, args)
  local is_split = way and not way.needs_absence
  return not is_split and key_slots.of(entry, args) == false and NOT_SPLIT or nil
end

return M
