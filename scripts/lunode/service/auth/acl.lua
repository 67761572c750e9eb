-- ACL for a service, as Redis has it: users, and what they may do. Any protocol calls it as the operation
-- "service.acl"; clients of the Redis protocol as ACL.

local access = require "lunode.service.auth.access"
local collections = require "lunode.util.collections"
local errors = require "lunode.rpc.errors"
local rules = require "lunode.acl.rules"
local subcommands = require "lunode.acl.commands"
local suggest = require "lunode.errors.suggest"
local users = require "lunode.service.state.users"

local M = {}

local function fail(format, ...)
  error(errors.definite("EINVAL", format:format(...)), 0)
end

local function as_set(list)
  return list
end

local function host_of(member)
  return {
    users = member.machine.users, gate = member.gate, file = member.aclfile, no_file = "this member has no --aclfile",
    map = collections.map_of, set = as_set,
  }
end

local function change(verb, member, request, ...)
  local words, fault = subcommands.changes[verb](host_of(member), { verb, ... })
  words = words or fail("%s", fault)
  words.n = #words
  local outcome, err = member:change_users(words, request)
  err = err or outcome.err
  if err then
    error(err, 0)
  end
  member.gate:was_applied(words)
  return outcome.value or "OK"
end

-- An operation that is nowhere yet is hardly meant.
local function check_names(member, given)
  local definition = member:definition()
  local known = users.names(definition)
  for _, rule in ipairs(given) do
    local name = rule:lower():match "^[+-](%a.*)$"
    if name and not known[name] then
      fail("%s has no operation %s%s", definition.name, name, suggest.hint(name, suggest.names(known)))
    end
  end
end

local verbs = {}

function verbs.SETUSER(member, request, name, ...)
  check_names(member, { ... })
  return change("SETUSER", member, request, name or "", ...)
end

function verbs.DELUSER(member, request, ...)
  return change("DELUSER", member, request, ...)
end

function verbs.LOAD(member, request)
  return change("LOAD", member, request)
end

function verbs.SAVE(member)
  local ok, err = subcommands.save(host_of(member))
  return ok and "OK" or fail("the users cannot be saved: %s", err)
end

function verbs.GETUSER(member, _, name)
  return subcommands.get_user(host_of(member), name or "") or fail("there is no user %s", name)
end

function verbs.LIST(member)
  return subcommands.list(host_of(member))
end

function verbs.USERS(member)
  return subcommands.list(host_of(member), true)
end

function verbs.WHOAMI(member, request)
  return request.caller == access.CONSOLE and "default" or access.user_of(member, request.caller).name
end

function verbs.CAT(member, _, category)
  local definition = member:definition()
  if not category then
    return users.CATEGORIES
  elseif category:lower() == "admin" then
    return { users.CHANGE, "service.raft" }
  end
  return suggest.names(definition[category:lower():match "^read$" or category:lower():match "^write$"]
    or fail("Unknown category '%s'", category))
end

function verbs.LOG(member, _, count)
  if count and tostring(count):upper() == "RESET" then
    member.refusals = {}
    return "OK"
  end
  return subcommands.show_log(host_of(member), member.refusals, count and math.tointeger(tonumber(count)))
end

function verbs.DRYRUN(member, _, name, operation, ...)
  local definition = member:definition()
  if not definition.write[operation] and not definition.read[operation] then
    fail("Command '%s' not found", operation)
  end
  local args = { ... }
  local user = member.machine.users:find(name or "") or fail("there is no user %s", name)
  local fault, at = users.fault(user, definition, operation, args)
  return fault and subcommands.denial(fault, fault == "key" and args[at] or operation) or "OK"
end

local ANYBODY = { CAT = true, WHOAMI = true }

local function verb_of(args)
  return type(args[1]) == "string" and args[1]:upper() or ""
end

---Whether everybody may ask for that, and not only who may change users.
---@param args any[]
---@return boolean
function M.is_for_anybody(args)
  return ANYBODY[verb_of(args)] or false
end

local READING = { CAT = true, DRYRUN = true, GETUSER = true, LIST = true, USERS = true, WHOAMI = true }

---Whether it changes nothing.
---@param args any[]
---@return boolean
function M.only_reads(args)
  local verb = verb_of(args)
  return READING[verb] or verb == "LOG" and tostring(args[2]):upper() ~= "RESET"
end

---What other groups are to do, too: who may do what is the same in all. Passwords are hashed.
---@param args any[]  that this group has done
---@return any[]?  nil: nothing
function M.for_all_groups(args)
  local verb = verb_of(args)
  if verb == "SETUSER" then
    return { verb, args[2], table.unpack(rules.for_log { table.unpack(args, 3) }) }
  end
  return verb == "DELUSER" and args or nil
end

---Runs ACL, in a task.
---@param member lunode.service.member
---@param args any[]  the subcommand and its arguments
---@param request lunode.service.request
---@return any result, lunode.rpc.error? err
function M.run(member, args, request)
  local verb = verbs[verb_of(args)]
  if not verb then
    return nil, errors.definite("EINVAL", "ACL takes " .. table.concat(suggest.names(verbs), ", "))
  end
  for i = 2, verb == verbs.DRYRUN and 3 or #args do
    args[i] = args[i] ~= nil and tostring(args[i]) or nil
  end
  local ok, result = pcall(verb, member, request, table.unpack(args, 2))
  if ok then
    return result
  elseif type(result) == "table" and result.definite ~= nil then
    return nil, result
  end
  error(result, 0)
end

return M
