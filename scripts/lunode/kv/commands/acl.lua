-- ACL: users and what they may do. Its words for changes become a command of the node's own, without clear passwords,
-- as they arrive: see kv.acl.
local acl = require "lunode.kv.acl"
local check = require "lunode.kv.acl_check"
local command = require "lunode.kv.command"
local errors = require "lunode.kv.errors"
local files = require "lunode.acl.file"
local help = require "lunode.kv.commands.help"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local rules = require "lunode.acl.rules"

local BAD_BITS = resp.error("ERR ACL GENPASS argument must be the number of bits for the output password, a positive "
  .. "number up to 4096")

local NO_FILE = resp.error("ERR This Redis instance is not configured to use an ACL file. You may want to specify "
  .. "users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file "
  .. "set) in order to store users in the Redis configuration.")
local NOT_SAVED = resp.error("ERR There was an error trying to save the ACLs. Please check the server logs for more "
  .. "information")

local ADMIN = { "admin", "noscript", "loading", "stale" }
local ANYBODY = { "noscript", "loading", "stale" }
local MOST_BITS = 4096

command.command("ACL", {
  arity = -2, group = "server", since = "6.0.0", complexity = "Depends on subcommand.",
  summary = "A container for Access List Control commands ",
})

local function add(name, options)
  options.group, options.since = "server", options.since or "6.0.0"
  command.command("ACL|" .. name, options)
end

-- ---------------------------------------------------------------- changes

-- A change is another command in the log, with other arguments: it arrives as that, whatever the session's mode, and is
-- queued as that. `words_of` gives them, or why there are none.
local function add_change(name, words_of, options)
  options.variadic, options.flags = true, ADMIN
  function options.arrive(session, args)
    local words, refusal = words_of(session.node, args)
    if not words then
      return refusal
    end
    return nil, acl.CHANGE, words
  end
  function options.run(ctx, args)
    return select(2, words_of(ctx.node, table.move(args, 1, #args, 2, { name })))
  end
  add(name, options)
  local entry = command.subcommand(command.find "ACL", name)
  entry.becomes_another = true
  function entry.queued(node, called, args)
    local words = words_of(node, args, true)
    if not words then -- EXEC is told why
      return entry, called, args
    end
    return acl.CHANGE, acl.CHANGE.log_name, words
  end
end

add_change("SETUSER", function(node, args, is_queued)
  local name, given = args[2], table.move(args, 3, #args, 1, {})
  local refusal = not is_queued and node.acl:refusal_of_set(name, given) -- which quotes a password as it was given
  if refusal then
    return nil, refusal
  end
  return node.acl.users:words_of_set(name, given)
end, {
  arity = -3, complexity = "O(N). Where N is the number of rules provided.",
  summary = "Modify or create the rules for a specific ACL user",
})
add_change("DELUSER", function(_, args)
  return table.move(args, 2, #args, 2, { "delete" })
end, {
  arity = -3, complexity = "O(1) amortized time considering the typical user.",
  summary = "Remove the specified ACL users and the associated rules",
})

-- ---------------------------------------------------------------- the file

local function words_of_load(node)
  if not node.aclfile then
    return nil, NO_FILE
  end
  local words, err = files.load(node.aclfile, check, node.requirepass)
  if not words then
    return nil, errors.quoting("ERR %s", err)
  end
  return table.move(words, 1, #words, 2, { "replace" })
end

add_change("LOAD", words_of_load, {
  arity = 2, complexity = "O(N). Where N is the number of configured users.",
  summary = "Reload the ACLs from the configured ACL file",
})

add("SAVE", {
  arity = 2, flags = ADMIN, complexity = "O(N). Where N is the number of configured users.",
  summary = "Save the current ACL rules in the configured ACL file",
  run = function(ctx)
    local file = ctx.node.aclfile
    if not file then
      return NO_FILE
    end
    local ok, err = files.save(file, ctx.node.acl:list())
    if not ok then
      logger.error("ACL SAVE: %s", err)
      return NOT_SAVED
    end
    return resp.OK
  end,
})

-- ---------------------------------------------------------------- what there is

local function fields_of(selector)
  return "commands", rules.commands(selector), "keys", rules.keys(selector), "channels", rules.channels(selector)
end

add("GETUSER", {
  arity = 3, flags = ADMIN, complexity = "O(N). Where N is the number of password, command and pattern rules that the "
    .. "user has.",
  summary = "Get the rules for a specific ACL user",
  run = function(ctx, name)
    local user = ctx.node.acl:find(name)
    if not user then
      return nil
    end
    local reply, selectors = { "flags", resp.set(rules.flags(user)), "passwords", user.passwords }, {}
    for i = 2, #user.selectors do
      selectors[i - 1] = resp.map { fields_of(user.selectors[i]) }
    end
    table.move({ fields_of(user.selectors[1]) }, 1, 6, 5, reply)
    reply[11], reply[12] = "selectors", selectors
    return resp.map(reply)
  end,
})

local function add_list(name, summary, show)
  add(name, {
    arity = 2, flags = ADMIN, complexity = "O(N). Where N is the number of configured users.", summary = summary,
    run = function(ctx)
      local list = ctx.node.acl:list()
      for i, user in ipairs(list) do
        list[i] = show(user)
      end
      return list
    end,
  })
end

add_list("LIST", "List the current ACL rules in ACL config file format", files.line)
add_list("USERS", "List the username of all the configured ACL rules", function(user)
  return user.name
end)

add("WHOAMI", {
  arity = 2, flags = ANYBODY, complexity = "O(1)",
  summary = "Return the name of the user associated to the current connection",
  run = function(ctx)
    return ctx.session.user_name or "default"
  end,
})

add("CAT", {
  arity = -2, flags = ANYBODY, complexity = "O(1) since the categories and commands are a fixed set.",
  summary = "List the ACL categories or the commands inside a category",
  run = function(ctx, category, more)
    if more then
      return errors.subcommand_syntax(ctx, "ACL")
    elseif not category then
      return check.CATEGORIES
    elseif not check.is_category(category:lower()) then
      return errors.quoting("ERR Unknown category '%s'", category:sub(1, 128))
    end
    return check.commands_of(category:lower())
  end,
})

add("GENPASS", {
  arity = -2, flags = ANYBODY, complexity = "O(1)",
  summary = "Generate a pseudorandom secure password to use for ACL users",
  run = function(ctx, text, more)
    local bits = not text and 256 or numbers.parse(text) or error(errors.NOT_INTEGER, 0)
    if more then
      return errors.subcommand_syntax(ctx, "ACL")
    elseif bits <= 0 or bits > MOST_BITS then
      return BAD_BITS
    end
    local digits = {}
    for i = 1, (bits + 3) // 4 do
      digits[i] = ("%x"):format(loop.random(0, 15))
    end
    return table.concat(digits)
  end,
})

local function log_fields(one, now)
  return resp.map {
    "count", one.count, "reason", one.reason, "context", one.context, "object", one.object, "username", one.username,
    "age-seconds", (now - one.at) / 1000, "client-info", one.client, "entry-id", one.id,
    "timestamp-created", one.created, "timestamp-last-updated", one.at,
  }
end

add("LOG", {
  arity = -2, flags = ADMIN, complexity = "O(N) with N being the number of entries shown.",
  summary = "List latest events denied because of ACLs in place",
  run = function(ctx, text, more)
    local log, list = ctx.node.acl.log, {}
    if more then
      return errors.subcommand_syntax(ctx, "ACL")
    elseif text and text:upper() == "RESET" then
      ctx.node.acl.log = {}
      return resp.OK
    end
    local count = not text and 10 or numbers.parse(text) or error(errors.NOT_INTEGER, 0)
    for i = 1, math.min(count, #log) do
      list[i] = log_fields(log[i], math.floor(loop.time() * 1000))
    end
    return list
  end,
})

local DENIED = {
  command = "This user has no permissions to run the '%s' command",
  key = "This user has no permissions to access the '%s' key",
  channel = "This user has no permissions to access the '%s' channel",
}

add("DRYRUN", {
  arity = -4, variadic = true, flags = ADMIN, since = "7.0.0", complexity = "O(1).",
  summary = "Returns whether the user can execute the given command without executing the command.",
  run = function(ctx, args)
    local user = ctx.node.acl:find(args[1])
    if not user then
      return errors.quoting("ERR User '%s' not found", args[1])
    end
    local own = table.move(args, 3, #args, 1, {})
    local entry = command.find(args[2])
    if entry and not entry.direct and own[1] then
      entry = command.subcommand(entry, own[1])
    end
    if not entry then
      return errors.quoting("ERR Command '%s' not found", args[2])
    elseif #own < entry.min or #own > entry.max then
      return entry.wrong_arity
    end
    local fault, at = check.fault(user, entry, own)
    return fault and DENIED[fault]:format(fault == "command" and entry.name or own[at]) or resp.OK
  end,
})

help.command("ACL", { group = "server", since = "6.0.0" })
