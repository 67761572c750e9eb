-- Chooses the declarations (kv.custom.declarations) that a member logs with a command, so that unused custom commands
-- cost nothing.
--
-- A script can call any command, so it refers to the member's row. It does so only after this process has seen its
-- current declarations stored there. A member's proposals are applied in order, so the script finds exactly those.
local command = require "lunode.kv.command"
local declarations = require "lunode.kv.custom.declarations"
local log_commands = require "lunode.kv.log_commands"
local resp = require "lunode.resp"

local M = {}

local NO_NAMES, STORED = {}, resp.encode(resp.OK)

log_commands.add("declare", function(ctx, member, list)
  declarations.store(ctx.db, member, list)
  return resp.OK
end, { touches = false, frees = true }) -- it must not get a proposal refused that would free space

---@class lunode.kv.declaring
---@field is_due boolean  it has logged a script or a transaction, and the row is out of date
---@field private db lunode.kv.db
---@field private id string  of this member
---@field private reference string  to its row
---@field private stored string|false  the list in that row, if it is known
---@field private is_storing boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.declaring" }

---@param db lunode.kv.db
---@param id string
---@return lunode.kv.declaring
function M.new(db, id)
  return setmetatable({
    db = db, id = id, reference = declarations.refer(id, declarations.NONE), stored = false, is_due = false,
    is_storing = false,
  }, metatable)
end

---Proposes the row. REQUIRES: no sequence is open, because that may refer to the previous one.
---@param log lunode.kv.replicated
function methods:store(log)
  local list = declarations.all()
  self.is_due, self.is_storing, self.stored = false, true, false
  log:submit_and_tell("declare", { self.id, list }, function(reply)
    self.is_storing, self.stored = false, reply == STORED and list
  end)
end

-- The custom commands that the command at hand names, and whether it can reach others.
local names, is_open = NO_NAMES, false

---@param entry lunode.kv.entry
local function visit(entry)
  if entry.custom then
    names = names == NO_NAMES and {} or names
    names[entry.log_name] = true
  elseif log_commands.may_record(entry) or not (entry.write or entry.reads or entry.may_replicate) then
    is_open = true
  end
end

-- The id of ONCE moves with the slot of its keys. So if `getkeys` finds those, this call's positions are declared,
-- provided that they are evenly spaced.
---@param list string
---@param args string[]  of ONCE
---@return string
local function with_keys_of_once(list, args)
  local inner, own = command.inside_once(args)
  local found = inner and inner.custom and inner.options.getkeys and inner.options.getkeys(own) or {}
  local step = found[2] and found[2].at - found[1].at or 1
  local is_even = found[1] and step > 0
  for i = 3, #found do
    is_even = is_even and found[i].at - found[i - 1].at == step
  end
  return inner and is_even and declarations.with_keys(list, inner, { found[1].at, found[#found].at, step }) or list
end

---@private
---@param entry lunode.kv.entry  built-in
---@param args string[]?
---@return string
function methods:needed_by(entry, args)
  local verify = not entry.lasts and (log_commands.find_own(entry.name) or entry).options.verify
  names, is_open = NO_NAMES, not verify
  if verify and not pcall(verify, args, visit) then -- a reload may have removed a command
    return declarations.all()
  elseif not is_open then
    return declarations.of_names(names)
  elseif self.stored ~= declarations.all() then
    return declarations.all()
  end
  return names == NO_NAMES and self.reference or declarations.refer(self.id, declarations.of_names(names))
end

---@param entry lunode.kv.entry
---@param args table?  may be omitted for a custom command or a script
---@return string|false declarations  false if it needs none
---@return boolean? is_recorded  it is a custom command or names one, and so waits for a recording
function methods:of(entry, args)
  if entry.custom then
    return declarations.of(entry), true
  elseif not (declarations.any() and log_commands.may_record(entry)) then
    return false
  end
  self.is_due = not self.is_storing and self.stored ~= declarations.all()
  if args and args.bytes and not (args.nests or args.is_barrier) then
    return false -- a transaction of built-in data commands, as kv.path.transactions has noted while it queued them
  end
  local needed = self:needed_by(entry, args)
  needed = entry.name == "once" and with_keys_of_once(needed, assert(args)) or needed
  return needed ~= declarations.NONE and needed, names ~= NO_NAMES
end

return M
