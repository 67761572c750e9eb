-- The commands that the log may hold: those that clients send, by the names that they always had, and the node's own.
-- Runs none.
local batch = require "lunode.batch"
local collections = require "lunode.util.collections"
local command = require "lunode.kv.command"
local entries = require "lunode.kv.entry"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"

local M = {}

-- Commands of the node's own, under names that are out of clients' reach: "\0expire".
local own = {}

---Adds a command of the node's own, which changes keys and replies to nobody.
---@param name string
---@param run fun(ctx: lunode.kv.ctx, ...: string): any?
---@param options? {variadic: boolean?, keys: integer[]?, access: any, touches: boolean?, counted_as: string?}
---   keys: as in kv.command; without them it counts as changing any key, unless it tells of its changes itself:
---   touches = false; verify(args) raises where this node could not run what is in it; counted_as: the client's command
---   that it is a form of, for the statistics; frees: a full disk takes it (`frees`); sharded: only a shard logs it
---@return lunode.kv.entry
function M.add(name, run, options)
  local all = { run = run, flags = { "write" }, log_name = "\0" .. name, counted_as = false }
  local entry = entries.new(name, collections.merge(all, options))
  own[entry.log_name] = entry
  return entry
end

---@return string[]  with the zero byte in front, sorted
function M.own_names()
  return sorted.keys(own)
end

---@param name string  without the zero byte
---@return lunode.kv.entry? entry
function M.find_own(name)
  return own["\0" .. name]
end

---Whether all that a command writes frees space, so that a full disk takes it, from a reserve in the log.
---@param entry lunode.kv.entry
---@param args string[]  of EXEC, with `frees`: that holds for each of its commands
---@return boolean
function M.frees(entry, args)
  local frees = (entry.custom and entry.custom.replaced or entry).options.frees
  if type(frees) == "function" then
    return frees(args)
  end
  return frees or args.frees or false
end

-- Built-in commands that run or name other commands, in addition to scripts and those with the option `verify`.
local NESTING = { acl = true, as = true, exec = true, once = true, part_commit = true }

---Whether a logged command may depend on custom commands, and so may need their declarations and a recording.
---@param entry lunode.kv.entry
---@return boolean
function M.may_record(entry)
  return (entry.custom or entry.lasts or entry.options.verify or NESTING[entry.name]) ~= nil
end

---@alias lunode.kv.command_kind "read"|"write"|"free"  "free" is a write that only frees space

local kinds, names, registered = {}, nil, -1

---Returns the data commands that need nothing but their short handler.
---@return table<lunode.kv.entry|integer, any> kinds  their list, and each one's lunode.kv.command_kind
---@return lunode.resp.names names  the same commands, by their names in the log
function M.short_commands()
  if registered ~= command.registered then
    kinds, names, registered = {}, resp.names(), command.registered
    for _, name in ipairs(command.logged_names()) do
      local entry = command.find_registered(name)
      if entry and entry.short and entry.direct and entry.write ~= entry.reads and entry.log_name == name
        and not (entry.blocks or entry.replicated or M.may_record(entry)) then
        kinds[entry] = entry.reads and "read" or M.frees(entry, {}) and "free" or "write"
        kinds[#kinds + 1] = entry
        command.bind(names, name, entry)
      end
    end
  end
  return kinds, names
end

-- ---- databases

-- A command of another database than 0 has that in its name: "\0" number " " name.
local numbered = {}

---@param database integer
---@param name string  as in database 0
---@return string
function M.name_in(database, name)
  if database == 0 then
    return name
  end
  local known = numbered[database] or {}
  numbered[database] = known
  known[name] = known[name] or ("\0%d %s"):format(database, name)
  return known[name]
end

---@param name string  as in the log
---@return integer database, string name  as in database 0
function M.database_of(name)
  if own[name] or name:byte() ~= 0 then
    return 0, name
  end
  local database, own_name = name:match "^%z(%d+) (.*)$"
  return math.tointeger(database) or 0, own_name or name
end

-- What the node ends with; no bug, so there is no traceback.
local unknown_command = {
  __name = "lunode.kv.unknown_command",
  __tostring = function(self)
    return ("the log holds the command %q, which this node does not know; start it with the scripts that add it")
      :format(self.name)
  end,
}

---The entry of a command in the log. Raises what the node ends with where it does not know it.
---@param name string    as in database 0
---@param first string?  its first argument: that may name a subcommand
---@return lunode.kv.entry
function M.find(name, first)
  local entry = own[name] or command.find_logged(name)
  if entry and not entry.direct then
    entry = command.subcommand(entry, first)
  end
  return entry or error(setmetatable({ name = name }, unknown_command), 0)
end

---Raises where this node cannot run what others would: that is its end, else it would differ from them.
---@param entry lunode.kv.entry
---@param args string[]
function M.verify(entry, args)
  if entry.options.verify then
    entry.options.verify(args)
  end
end

---Whether a batch is one, and of commands that this node knows.
---@param payload string
---@param position integer  where it begins
---@return boolean? known
---@return string? err
function M.knows(payload, position)
  local function check(next_position, name, first, ...)
    if next_position then
      local args = type(first) == "table" and first or { first, ... }
      M.verify(M.find(select(2, M.database_of(name)), args[1]), args)
    elseif name then
      error(name, 0)
    end
    return next_position
  end
  repeat
    local ok, next_position = pcall(check, batch.next(payload, position))
    if not ok then
      return nil, tostring(next_position)
    end
    position = next_position
  until not position
  return true
end

return M
