-- The subcommands of ACL, for kv and services alike. Checks no arity and no permission, and logs no change: a
-- subcommand that changes users only returns the words of that change (see acl.store).
local files = require "lunode.acl.file"
local loop = require "lunode.loop"
local rules = require "lunode.acl.rules"

local M = {}

local LOG_ENTRIES = 10 -- that ACL LOG shows by default

---A node, as the subcommands see it.
---@class lunode.acl.host
---@field users lunode.acl.store
---@field gate lunode.node.gate
---@field file lunode.acl.file?  its --aclfile
---@field no_file string  the error without one
---@field map fun(list: any[]): any  makes a reply of field, value, …
---@field set fun(list: any[]): any

---Each takes the subcommand and its arguments, and returns the words of a change, or nil and an error.
---@type table<string, fun(host: lunode.acl.host, args: string[]): string[]?, string?>
M.changes = {}

function M.changes.SETUSER(host, args)
  return host.users:words_of_set(args[2], table.move(args, 3, #args, 1, {}))
end

function M.changes.DELUSER(_, args)
  return table.move(args, 2, #args, 2, { "delete" })
end

function M.changes.LOAD(host)
  if not host.file then
    return nil, host.no_file
  end
  local users, err, text = files.load(host.file, host.users.vocabulary)
  if not users then
    return nil, err
  end
  users = host.users:with_record(users)
  local words = table.move(users, 1, #users, 2, { "replace" })
  host.gate:expect_load(words, assert(text))
  return words
end

---@param host lunode.acl.host
---@return boolean? ok, string? err
function M.save(host)
  if not host.file then
    return nil, host.no_file
  end
  local text, err = files.save(host.file, host.users:list())
  if text then
    host.gate:note_file(text)
  end
  return text and true, err
end

local function fields_of(selector)
  return "commands", rules.commands(selector), "keys", rules.keys(selector), "channels", rules.channels(selector)
end

---@param host lunode.acl.host
---@param name string
---@return any  nil if there is no such user
function M.get_user(host, name)
  local user, selectors = host.users:find(name), {}
  if not user then
    return nil
  end
  for i = 2, #user.selectors do
    selectors[i - 1] = host.map { fields_of(user.selectors[i]) }
  end
  local reply = { "flags", host.set(rules.flags(user)), "passwords", user.passwords, fields_of(user.selectors[1]) }
  reply[11], reply[12] = "selectors", selectors
  return host.map(reply)
end

---ACL LIST, or ACL USERS.
---@param host lunode.acl.host
---@param names_only? boolean
---@return string[]
function M.list(host, names_only)
  local list = {}
  for i, user in ipairs(host.users:list()) do
    list[i] = names_only and user.name or files.line(user)
  end
  return list
end

---@param host lunode.acl.host
---@param log lunode.acl.log_entry[]
---@param count? integer
---@return any[]
function M.show_log(host, log, count)
  local list, now = {}, math.floor(loop.time() * 1000)
  for i = 1, math.min(count or LOG_ENTRIES, #log) do
    local one = log[i]
    list[i] = host.map {
      "count", one.count, "reason", one.reason, "context", one.context, "object", one.object, "username", one.username,
      "age-seconds", (now - one.at) / 1000, "client-info", one.client, "entry-id", one.id,
      "timestamp-created", one.created, "timestamp-last-updated", one.at,
    }
  end
  return list
end

---The reply of ACL DRYRUN to a command that would be refused.
---@param fault "command"|"key"|"channel"
---@param object any  the command, the key or the channel
---@return string
function M.denial(fault, object)
  return ("This user has no permissions to %s the '%s' %s"):format(fault == "command" and "run" or "access", object,
    fault)
end

return M
