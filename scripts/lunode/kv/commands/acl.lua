-- ACL: users and what they may do. Its words for changes become a command of the node's own, without clear passwords,
-- as they arrive: see kv.acl.
local acl = require "lunode.kv.acl"
local check = require "lunode.kv.acl_check"
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local help = require "lunode.kv.help"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"
local subcommands = require "lunode.acl.commands"

local BAD_BITS = resp.error("ERR ACL GENPASS argument must be the number of bits for the output password, a positive "
  .. "number up to 4096")

local NO_FILE = "This Redis instance is not configured to use an ACL file. You may want to specify "
  .. "users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file "
  .. "set) in order to store users in the Redis configuration."
local NOT_SAVED = resp.error("ERR There was an error trying to save the ACLs. Please check the server logs for more "
  .. "information")

local ADMIN = { "admin", "noscript", "loading", "stale" }
local ANYBODY = { "noscript", "loading", "stale" }
local MOST_BITS = 4096

command.command("ACL", {
  arity = -2, group = "server", since = "6.0.0", complexity = complexity.SUBCOMMAND,
  summary = "Manages users and their permissions",
})

local function add(name, options)
  options.group, options.since = "server", options.since or "6.0.0"
  command.command("ACL|" .. name, options)
end

local function host_of(node)
  return {
    users = node.acl.users, gate = node.gate, file = node.aclfile, no_file = NO_FILE, map = resp.map, set = resp.set,
  }
end

-- ---------------------------------------------------------------- changes

-- A change is another command in the log, with other arguments: it arrives as that, whatever the session's mode, and is
-- queued as that.
local function add_change(name, options)
  local function words_of(node, args, is_queued)
    local refusal = name == "SETUSER" and not is_queued -- here, because it quotes a password as it was given
      and node.acl:refusal_of_set(args[2], table.move(args, 3, #args, 1, {}))
    if refusal then
      return nil, refusal
    end
    local words, err = subcommands.changes[name](host_of(node), args)
    if not words then
      return nil, err and errors.quoting("ERR %s", err)
    elseif node.writes.vocabulary and name ~= "DELUSER" then
      local stored = name == "SETUSER" and node.acl.users.rules[args[2]] or ""
      refusal = node.writes.vocabulary:refusal_of_rules(stored .. " " .. table.concat(words, " ", 3))
    end
    return not refusal and words or nil, refusal
  end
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

add_change("SETUSER", {
  arity = -3, syntax = "username [rule...]", complexity = complexity.RULES_AND_CONNECTIONS,
  summary = "Applies rules to a user, who is created if necessary",
})
add_change("DELUSER", {
  arity = -3, syntax = "username...", complexity = complexity.RULES_AND_CONNECTIONS,
  summary = "Deletes users and closes their connections",
})
add_change("LOAD", {
  arity = 2, complexity = complexity.RULES_AND_CONNECTIONS, summary = "Replaces all users with those of the ACL file",
})

add("SAVE", {
  arity = 2, flags = ADMIN, complexity = complexity.ALL_RULES, summary = "Writes all users to the ACL file",
  run = function(ctx)
    local ok, err = subcommands.save(host_of(ctx.node))
    if not ok and ctx.node.aclfile then
      logger.error("ACL SAVE: %s", err)
      return NOT_SAVED
    end
    return ok and resp.OK or errors.quoting("ERR %s", err)
  end,
})

-- ---------------------------------------------------------------- what there is

add("GETUSER", {
  arity = 3, flags = ADMIN, syntax = "username", complexity = complexity.USER_RULES,
  summary = "Describes the passwords and permissions of one user",
  run = function(ctx, name)
    return subcommands.get_user(host_of(ctx.node), name)
  end,
})

local function add_list(name, summary)
  add(name, {
    arity = 2, flags = ADMIN, complexity = complexity.ALL_RULES, summary = summary,
    run = function(ctx)
      return subcommands.list(host_of(ctx.node), name == "USERS")
    end,
  })
end

add_list("LIST", "Describes each user as a line of rules")
add_list("USERS", "Names all users")

add("WHOAMI", {
  arity = 2, flags = ANYBODY, complexity = complexity.CONSTANT, summary = "Names the user of this connection",
  run = function(ctx)
    return ctx.session.user_name or "default"
  end,
})

add("CAT", {
  arity = -2, flags = ANYBODY, syntax = "[categoryname]", complexity = complexity.COMMANDS,
  summary = "Names the command categories, or the commands in one",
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
  arity = -2, flags = ANYBODY, syntax = "[bits]", complexity = complexity.CONSTANT,
  summary = "Returns a random password in hexadecimal",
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

add("LOG", {
  arity = -2, flags = ADMIN, syntax = "[count|RESET]", complexity = complexity.RECORDS,
  summary = "Shows or clears the record of refused commands and logins",
  run = function(ctx, text, more)
    if more then
      return errors.subcommand_syntax(ctx, "ACL")
    elseif text and text:upper() == "RESET" then
      ctx.node.acl.log = {}
      return resp.OK
    end
    local count = text and (numbers.parse(text) or error(errors.NOT_INTEGER, 0))
    return subcommands.show_log(host_of(ctx.node), ctx.node.acl.log, count)
  end,
})

add("DRYRUN", {
  arity = -4, variadic = true, flags = ADMIN, since = "7.0.0", syntax = "username command [arg...]",
  complexity = complexity.USER_RULES, summary = "Says whether a user's rules would permit a call, which does not run",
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
    return fault and subcommands.denial(fault, fault == "command" and entry.name or own[at]) or resp.OK
  end,
})

help.command("ACL", { group = "server", since = "6.0.0" })
