-- COMMAND and its subcommands: what the registry knows, in Redis's shapes. COMMAND DOCS has no "history": entries do
-- not record it.
local acl_check = require "lunode.kv.acl_check"
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local getkeys = require "lunode.kv.getkeys"
local glob = require "lunode.glob"
local help = require "lunode.kv.help"
local resp = require "lunode.resp"
local syntax = require "lunode.kv.syntax"

local null, set_of = resp.null, require("lunode.util.collections").set_of

local NO_KEYS = resp.error("ERR The command has no key arguments")
local NO_COMMAND = resp.error("ERR Invalid command specified")
local BAD_ARGUMENTS = resp.error("ERR Invalid arguments specified for command")
local BAD_COUNT = resp.error("ERR Invalid number of arguments specified for command")

local FLAGS = { "loading", "stale" }

-- ---- COMMAND INFO

-- The order in which Redis lists flags.
local FLAG_ORDER = {
  "write", "readonly", "denyoom", "admin", "pubsub", "noscript", "blocking", "loading", "stale", "skip_monitor",
  "fast", "no_auth", "no_mandatory_keys", "no_async_loading", "skip_slowlog", "no_multi", "allow_busy", "movablekeys",
}

local function statuses(set, order, prefix)
  local list = {}
  for _, name in ipairs(order) do
    if set[name] then
      list[#list + 1] = resp.status(prefix .. name)
    end
  end
  return resp.set(list)
end

local function key_spec(access, notes, begin_search, find_keys)
  local flags = {}
  for word in access:gmatch("%S+") do
    flags[#flags + 1] = resp.status(word)
  end
  local spec = { "flags", resp.set(flags), "begin_search", resp.map(begin_search), "find_keys", resp.map(find_keys) }
  if notes then
    table.move(spec, 1, #spec, 3)
    spec[1], spec[2] = "notes", notes
  end
  return resp.map(spec)
end

local function at_index(index)
  return { "type", "index", "spec", resp.map { "index", index } }
end

local function range_spec(access, notes, first, last, step)
  return key_spec(access, notes, at_index(first), {
    "type", "range",
    "spec", resp.map { "lastkey", last < 0 and last or last - first, "keystep", step, "limit", 0 },
  })
end

local function add_range_specs(list, options)
  local keys, access = options.keys, options.access or "RW"
  if type(access) == "string" then
    list[1] = range_spec(access, options.notes, keys[1], keys[2], keys[3])
    return
  end
  for i, words in ipairs(access) do -- a spec for each key; the last one is for all others, where there may be more
    local at = keys[1] + i - 1
    list[i] = range_spec(words, nil, at, i == #access and keys[2] < 0 and keys[2] or at, 1)
  end
end

local function key_specs(options)
  local list = {}
  if options.keys then
    add_range_specs(list, options)
  end
  if options.numkeys then
    list[#list + 1] = key_spec(options.numkeys[2], options.numkeys[3], at_index(options.numkeys[1]), {
      "type", "keynum", "spec", resp.map { "keynumidx", 0, "firstkey", 1, "keystep", options.numkeys.step or 1 },
    })
  end
  if options.keyword then
    list[#list + 1] = key_spec(options.keyword[3], nil, {
      "type", "keyword", "spec", resp.map { "keyword", options.keyword[1], "startfrom", options.keyword[2] },
    }, { "type", "range", "spec", resp.map { "lastkey", -1, "keystep", 1, "limit", 2 } })
  end
  for _, spec in ipairs(options.behind or {}) do
    list[#list + 1] = key_spec(spec[3], nil, {
      "type", "keyword", "spec", resp.map { "keyword", spec[1], "startfrom", spec[2] },
    }, { "type", "range", "spec", resp.map { "lastkey", 0, "keystep", 1, "limit", 0 } })
  end
  for _, spec in ipairs(options.more_keys or {}) do
    local unknown = { "type", "unknown", "spec", resp.map {} }
    list[#list + 1] = key_spec(spec[1], spec[2], unknown, unknown)
  end
  return resp.set(list)
end

local function describe(entry)
  local options = entry.options
  local keys = options.keys or { 0, 0, 0 }
  local subcommands = {}
  for i, subcommand in ipairs(command.list(entry.subcommands)) do
    subcommands[i] = describe(subcommand)
  end
  local flags = set_of(options.flags)
  flags.movablekeys = options.numkeys or options.keyword or options.behind or options.more_keys
  return {
    entry.name,
    options.arity,
    statuses(flags, FLAG_ORDER, ""),
    keys[1], keys[2], keys[3],
    statuses(acl_check.categories(entry), acl_check.CATEGORIES, "@"),
    resp.set(options.tips or {}),
    key_specs(options),
    resp.set(subcommands),
  }
end

local function describe_all()
  local list = {}
  for i, entry in ipairs(command.list()) do
    list[i] = describe(entry)
  end
  return list
end

command.command("COMMAND", {
  arity = -1, flags = FLAGS, group = "server", acl = { "connection" }, since = "2.8.13",
  tips = { "nondeterministic_output_order" }, complexity = complexity.COMMANDS,
  summary = "Describes the arity, flags and keys of every command",
  run = describe_all,
})

command.command("COMMAND|INFO", {
  arity = -2, variadic = true, flags = FLAGS, group = "server", acl = { "connection" }, since = "2.8.13",
  tips = { "nondeterministic_output_order" }, syntax = "[command-name...]", complexity = complexity.COMMANDS,
  summary = "Describes the arity, flags and keys of the named commands, or of all",
  run = function(_, names)
    if #names == 0 then
      return describe_all()
    end
    local list = {}
    for i, name in ipairs(names) do
      local entry = command.resolve(name)
      list[i] = entry and describe(entry) or null
    end
    return list
  end,
})

command.command("COMMAND|COUNT", {
  arity = 2, flags = FLAGS, group = "server", acl = { "connection" }, since = "2.8.13",
  complexity = complexity.COMMANDS, summary = "Counts the commands that this node knows",
  run = function()
    return #command.list()
  end,
})

-- ---- COMMAND DOCS

local function document(entry)
  local options = entry.options
  local list = {}
  local function add(name, value)
    if value ~= nil then
      list[#list + 1] = name
      list[#list + 1] = value
    end
  end
  add("summary", options.summary)
  add("since", options.since)
  add("group", options.group or "generic")
  add("complexity", options.complexity)
  if options.deprecated then
    add("doc_flags", resp.set { resp.status("deprecated") })
    add("deprecated_since", options.deprecated.since)
    add("replaced_by", options.deprecated.replaced_by)
  end
  local text = options.syntax or (command.built_in(entry) or entry).options.syntax
  add("arguments", text and text ~= "" and syntax.arguments(text) or nil)
  local subcommands = {}
  for _, subcommand in ipairs(command.list(entry.subcommands)) do
    subcommands[#subcommands + 1] = subcommand.name
    subcommands[#subcommands + 1] = document(subcommand)
  end
  add("subcommands", #subcommands > 0 and resp.map(subcommands) or nil)
  return resp.map(list)
end

command.command("COMMAND|DOCS", {
  arity = -2, variadic = true, flags = FLAGS, group = "server", acl = { "connection" }, since = "7.0.0",
  tips = { "nondeterministic_output_order" }, syntax = "[command-name...]", complexity = complexity.COMMANDS,
  summary = "Returns the documentation of the named commands, or of all",
  run = function(_, names)
    local entries = {}
    for _, name in ipairs(names) do
      entries[#entries + 1] = command.resolve(name)
    end
    local list = {}
    for _, entry in ipairs(#names > 0 and entries or command.list()) do
      list[#list + 1] = entry.name
      list[#list + 1] = document(entry)
    end
    return resp.map(list)
  end,
})

-- ---- COMMAND LIST, COMMAND GETKEYS

local filters = {
  PATTERN = function(entry, pattern)
    return pattern == "*" or glob.match(pattern, entry.name, true)
  end,
  ACLCAT = function(entry, category)
    return acl_check.categories(entry)[category:lower()] or false
  end,
  MODULE = function() -- there are no modules
    return false
  end,
}

-- All commands, and the subcommands after their containers.
local function everything()
  local list = {}
  for _, entry in ipairs(command.list()) do
    list[#list + 1] = entry
    for _, subcommand in ipairs(command.list(entry.subcommands)) do
      list[#list + 1] = subcommand
    end
  end
  return list
end

command.command("COMMAND|LIST", {
  arity = -2, flags = FLAGS, group = "server", acl = { "connection" }, since = "7.0.0",
  tips = { "nondeterministic_output_order" },
  syntax = "[FILTERBY (MODULE module-name|ACLCAT category|PATTERN pattern)]", complexity = complexity.COMMANDS,
  summary = "Names the commands, optionally those of one category or pattern",
  run = function(_, filterby, kind, argument, ...)
    local filter = filters[kind and kind:upper()]
    if filterby and (filterby:upper() ~= "FILTERBY" or not filter or not argument or ...) then
      return errors.SYNTAX
    end
    local list = {}
    for _, entry in ipairs(everything()) do
      if not filterby or filter(entry, argument) then
        list[#list + 1] = entry.name
      end
    end
    return list
  end,
})

-- (the words of a whole command) → where its keys are, its arguments; raises Redis's errors.
local function find_keys(words)
  local entry, args = command.find(words[1]), table.move(words, 2, #words, 1, {})
  if entry and not entry.direct then
    entry = command.subcommand(entry, args[1])
  end
  if not entry then
    error(NO_COMMAND, 0)
  elseif not getkeys.has_keys(entry) then
    error(NO_KEYS, 0)
  elseif #args < entry.min or #args > entry.max then
    error(BAD_COUNT, 0)
  end
  local found, may_have_none = getkeys.find(entry, args), set_of(entry.options.flags).no_mandatory_keys
  return found and #found > 0 and found or may_have_none and {} or error(BAD_ARGUMENTS, 0), args
end

command.command("COMMAND|GETKEYS", {
  arity = -4, variadic = true, flags = FLAGS, group = "server", acl = { "connection" }, since = "2.8.13",
  complexity = complexity.ARGUMENTS, summary = "Picks out the arguments of a call that are keys",
  run = function(_, words)
    local found, args = find_keys(words)
    local list = {}
    for i, key in ipairs(found) do
      list[i] = args[key.at]
    end
    return list
  end,
})

command.command("COMMAND|GETKEYSANDFLAGS", {
  arity = -4, variadic = true, flags = FLAGS, group = "server", acl = { "connection" }, since = "7.0.0",
  complexity = complexity.ARGUMENTS, summary = "Picks out the keys of a call, and says how it uses each",
  run = function(_, words)
    local found, args = find_keys(words)
    local list = {}
    for i, key in ipairs(found) do
      local flags = {}
      for word in key.access:gmatch("%S+") do
        flags[#flags + 1] = resp.status(word)
      end
      list[i] = { args[key.at], resp.set(flags) }
    end
    return list
  end,
})

help.command("COMMAND", { group = "server", acl = { "connection" }, since = "5.0.0" })
