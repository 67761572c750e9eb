-- The registry of commands: one entry a command, ours and the user's alike, in the form of kv.entry. It runs nothing;
-- kv.path.executor does.
--
--   kv.command("HITS", {
--     arity = 2,                  -- as Redis counts: the name included; negative: at least
--     flags = { "write", "fast" },
--     keys = { 1, 1, 1 },         -- first key, last key (negative: from the end), step
--     summary = "Counts a visit",
--     run = function(ctx, key)    -- the arguments after the name; what it returns is the reply
--       local hits = (tonumber(ctx.db:get(key)) or 0) + 1
--       ctx.db:set(key, tostring(hits))
--       return hits
--     end,
--   })
--
-- A name such as "CLIENT|ID" adds a subcommand to CLIENT. With `variadic = true`, run gets one list: run(ctx, args).
local collections = require "lunode.util.collections"
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"
local suggest = require "lunode.errors.suggest"
local syntax = require "lunode.kv.syntax"

local M = {}

---The definition of a custom command, for `kv.command`.
---@class lunode.kv.command_options
---@field arity integer  the number of arguments, including the command's name; -N means at least N
---@field run? fun(ctx: lunode.kv.ctx, ...): any  may raise a resp.error as its reply, in which case nothing is written
---@field variadic? boolean  run(ctx, args): for commands with an unlimited number of arguments
---@field grammar? string|table  `run` receives the values that this grammar yields (kv.grammar); a table has the
---  grammar's text at 1, and its types, whose context is `ctx`
---@field views? boolean|function  true: `run` accepts views (see resp.names) for its first three parameters; with
---  `variadic`, a view of the list. If it only reads, it raises its errors. A function is ignored
---@field member? integer  position of the argument that names a member, whose row is prefetched
---@field listed? boolean  false: only the general request path runs it. That sets fields in the list of arguments, and
---  a member checks the time after each such command
---@field long? boolean  ignored
---@field short? function  ignored
---@field list? function  ignored
---@field flags? string[]  Redis's command flags: "write", "readonly", "fast", "admin", "no_auth", …. With "fast",
---  SLOWLOG times only a sample of the calls
---@field effect? "write"|"readonly"  the effect on keys, if Redis's flags do not state it. A command with the flag
---  "readonly" and the effect "write" caches its result if it can write without waiting
---@field keys? integer[]  positions of the keys: {first, last, step}
---@field access? string|string[]  key spec flags as in Redis, such as "RO access"; one string for all keys, or a list
---  with one per key (default: "RO access" if the command is "readonly", else "RW")
---@field notes? string  notes for the key specs
---@field group? string           "string", "generic", "connection", "server"
---@field acl? string[]           categories beyond those that follow from the flags and the group
---@field tips? string[]  Redis's command tips, for COMMAND INFO
---@field summary? string  a description, for COMMAND DOCS
---@field syntax? string  the usage, for COMMAND DOCS and redis-cli's hints; see kv.syntax
---@field since? string  the first version with the command, for COMMAND DOCS
---@field complexity? string  for COMMAND DOCS
---@field deprecated? {since: string, replaced_by: string}  for COMMAND DOCS
---@field replace? boolean  allow replacing an existing command of this name
---@field numkeys? table  {at, access, notes}: the argument `at` gives the number of keys that follow it
---@field keyword? any[]  {word, from, access}: the keys are the first half of the arguments after `word`, which is
---  searched from position `from`
---@field behind? any[][]  a list of {word, from, access}: a key follows `word`, which is searched from position `from`
---@field more_keys? string[][]  a list of {access, notes}, for keys that are derived from other arguments
---@field getkeys? fun(args: string[]): table?  returns the positions of the keys in `args`, such as {1, 3}, instead
---  of the fields above. A position can also be {at = 1, access = "RO access"}
---@field arrive? fun(session: lunode.kv.session, args: string[]): any, table?, string[]?  runs on arrival, even if the
---  session has pending commands. It returns the reply; or nil to continue with `run`, optionally followed by another
---  command definition and its arguments
---@field immediate? boolean      not queued by MULTI
---@field refused? fun(refusal: any): table  returns the command definition to run if a call is refused
---@field may_replicate? boolean  a write pause delays the command
---@field touches? boolean  false if the command reports the keys that it changes itself (kv.path.changes)
---@field gated? boolean|string  log entries without this change (formats.lua) cannot call it; true: commands_of_7_4

---@class lunode.kv.built_in_options: lunode.kv.command_options
---@field cost? function  one of kv.commands.script_costs, if the command does more work than its reply shows
---@field unlogged? boolean  the log, scripts and ACL rules treat the command as unknown, as earlier releases do, and a
---  custom command may take its name. Its subcommands need the flag "no_multi"
---@field frees? boolean  it only frees space, so it is accepted while the disk is full
---@field imported? fun(write: fun(words: string[]), words: string[])  translates the command, as a source replicates
---  it, into simpler ones such as SET, DEL or HDEL. It is needed if the command can change or remove an expiry time,
---  which `lunode import` tracks

local FIELDS = {
  arity = "number", run = "function", variadic = "boolean", flags = "table", keys = "table", access = "any",
  notes = "string", group = "string", acl = "table", tips = "table", summary = "string", syntax = "string",
  since = "string", complexity = "string", deprecated = "table", replace = "boolean", numkeys = "table",
  keyword = "table", behind = "table",
  more_keys = "table", getkeys = "function", arrive = "function", immediate = "boolean", may_replicate = "boolean",
  effect = "string", views = "any", short = "function", list = "function", member = "number", refused = "function",
  touches = "boolean", long = "boolean", listed = "boolean", gated = "any", grammar = "any",
}

local BUILT_IN_FIELDS = collections.merge({
  cost = "function", frees = "boolean", imported = "function", unlogged = "boolean",
}, FIELDS)

local FLAGS = {
  write = true, readonly = true, denyoom = true, admin = true, pubsub = true, noscript = true, blocking = true,
  loading = true, stale = true, fast = true, no_auth = true, allow_busy = true, no_multi = true,
  no_async_loading = true, skip_slowlog = true, skip_monitor = true, no_mandatory_keys = true,
}

local LONGEST_NAME = 64
local LONGEST_NEW_NAME = 256 -- of a renamed command, which serves as a password

-- By their names in upper and in lower case; other spellings are folded when they come, and not remembered:
-- a client could send any number of them.
local by_name = {}
M.by_name = by_name

-- The commands that have a short form: connections look them up in the bytes that arrive, and check their arity.
M.names = resp.names()

---How often a command was added: whoever looks can tell that there are more.
M.registered = 0

local function fail(name, format, ...)
  error(("command %s: "):format(tostring(name)) .. format:format(...), 4)
end

local function check(name, options, fields)
  if type(name) ~= "string" or not name:find("^[%w_.-]+|?[%w_.-]*$") or #name > LONGEST_NAME then
    fail(name, "a name must consist of at most %d letters, digits, '_', '-' and '.'", LONGEST_NAME)
  elseif type(options) ~= "table" then
    fail(name, "needs a table of options")
  elseif suggest.unknown_key(options, fields) then
    fail(name, "unknown option %s%s", suggest.unknown_key(options, fields))
  end
  for field, value in pairs(options) do
    local expected = fields[field]
    if expected ~= "any" and type(value) ~= expected then
      fail(name, "%s must be a %s, not a %s", field, expected, type(value))
    end
  end
  if math.type(options.arity) ~= "integer" or options.arity == 0 then
    fail(name, "arity must be an integer other than 0: the argument count including the name, negative for 'at least'")
  end
  local understood, fault = pcall(syntax.arguments, fields == FIELDS and options.syntax or "") -- a spec checks ours
  if not understood then
    fail(name, "%s", fault)
  end
end

local function check_flags(name, flags)
  local set = {}
  for _, flag in ipairs(flags) do
    if not FLAGS[flag] then
      fail(name, "unknown flag %s", tostring(flag))
    end
    set[flag] = true
  end
  if set.write and set.readonly then
    fail(name, 'flags "write" and "readonly" exclude each other')
  end
end

local function check_keys(name, keys)
  if keys == nil then
    return
  elseif #keys ~= 3 then
    fail(name, "keys must be {first, last, step}")
  end
  for _, n in ipairs(keys) do
    if math.type(n) ~= "integer" then
      fail(name, "keys must be three integers")
    end
  end
end

local function unless_unlogged(entry)
  if not entry or entry.options.unlogged then
    return nil
  end
  return entry
end

-- The table that the command goes into, its container if it is a subcommand, and its name there.
local function home_of(name, options)
  local container_name, own_name = name:match("^(.-)|(.+)$")
  local container = container_name and M.find(container_name)
  if container_name and not (container and container.options.unlogged == options.unlogged) then
    fail(name, "there is no command %s to add it to", container_name)
  elseif not options.run and (container_name or options.arity > -2) then
    fail(name, "the option run must be a function") -- only a mere container of subcommands has none
  end
  local home = container and container.subcommands or by_name
  own_name = own_name or name
  local existing = unless_unlogged(home[own_name:upper()])
  if existing and not (options.replace or existing.options.gated) then -- custom commands may have had gated names first
    fail(name, "already exists; set replace = true to replace it")
  end
  return home, container, own_name
end

---Adds a command to a table of short messages, if it has a handler for them.
---@param names lunode.resp.names
---@param name string
---@param entry lunode.kv.entry
function M.bind(names, name, entry)
  local form = entry.short and entry.form
  if form and entry.min <= form.max then
    names:bind(name, entry, entry.min, math.min(entry.max, form.max), form.views, entry.options.member, form.single)
  else
    names:unbind(name)
  end
end

---Sets the entry of a command, or removes it. REQUIRES: the container of a subcommand exists.
---@param name string
---@param entry lunode.kv.entry?
function M.put(name, entry)
  local container_name, own_name = name:match("^(.-)|(.+)$")
  local container = container_name and assert(M.find_registered(container_name))
  local home = container and container.subcommands or by_name
  own_name = own_name or name
  home[own_name:upper()], home[own_name:lower()], M.registered = entry, entry, M.registered + 1
  if container then
    container.direct = next(home) == nil
    M.names:unbind(container.name)
  elseif entry and entry.direct then
    M.bind(M.names, name, entry)
  else
    M.names:unbind(name)
  end
end

---Adds a command with an entry that the caller makes. Misuse raises.
---@param name string
---@param options lunode.kv.command_options
---@param make fun(container: table?, replaced: table?): lunode.kv.entry
---@param fields? table<string, string>  the types of the options that it may have (default: those of a custom command)
function M.add(name, options, make, fields)
  check(name, options, fields or FIELDS)
  local home, container, own_name = home_of(name, options)
  check_flags(name, options.flags or {})
  check_keys(name, options.keys)
  local entry = make(container, unless_unlogged(home[own_name:upper()]))
  entry.called = entry.name
  M.put(name, entry)
end

---Adds a built-in command. Its handler runs on each member and in each replay, so it must be deterministic; kv.command
---adds those that need not be. Misuse raises.
---@param name string  in any case; "CONTAINER|NAME" for a subcommand
---@param options lunode.kv.built_in_options
function M.command(name, options)
  return M.add(name, options, function(container)
    return entries.new(name, options, container)
  end, BUILT_IN_FIELDS)
end

local applying = nil ---@type lunode.kv.db?
local APPLIED = setmetatable({}, { __close = function()
  applying = nil
end })

---Makes `find_logged` and `is_foreign` follow the format of a log entry, until the result is closed. In an entry
---without `commands_of_8`, the names of Redis 8 are unknown or custom.
---@param db lunode.kv.db  to which the entry is applied
---@return table guard
function M.follow_format(db)
  applying = db
  return APPLIED
end

---Whether a keys format has a command.
---@param db lunode.kv.db
---@param entry lunode.kv.entry
---@return boolean
function M.is_in_format(db, entry)
  local gated = entry.options.gated
  return not gated or db[gated == true and "commands_of_7_4" or gated]
end

local function unless_too_new(entry)
  if applying and entry and entry.options.gated == "commands_of_8" and not applying.commands_of_8 then
    return nil
  end
  return unless_unlogged(entry)
end

local FOREIGN = collections.set_of {
  "asking", "bgrewriteaof", "debug", "failover", "migrate", "module", "pfdebug", "pfselftest", "psync", "replconf",
  "replicaof", "restore-asking", "slaveof", "sync",
}

-- The rest of Redis 8.8 and Valkey 9.1.
local FOREIGN_OF_8 = {}
for name in ([[
  arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring
  arscan arseek arset client|capa client|import-source cluster|addslots cluster|addslotsrange cluster|bumpepoch
  cluster|cancelslotmigrations cluster|count-failure-reports cluster|delslots cluster|delslotsrange cluster|failover
  cluster|flushslot cluster|flushslots cluster|forget cluster|getslotmigrations cluster|meet cluster|migrateslots
  cluster|migration cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot
  cluster|slot-stats cluster|syncslots clusterscan commandlog digest hotkeys increx script|debug script|show trimslots
  vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xackdel xcfgset xdelex
  xidmprecord xnack
]]):gmatch "%S+" do
  FOREIGN_OF_8[name] = true
end

---Whether Redis or Valkey has a command that the log here lacks. ACL rules and rename-command may name it.
---@param name string  in lower case
---@return boolean
function M.is_foreign(name)
  return FOREIGN[name] or (not applying or applying.commands_of_8) and FOREIGN_OF_8[name] or false
end

-- Those that have another name now, or none, by the names that they had: the log goes on to call them so.
local renamed = {}

-- Gives a command another name, or none: "". Returns what is wrong with that.
local function rename(name, new)
  local entry = by_name[name:upper()]
  if not entry then
    -- A command of Redis that a node lacks is disabled already.
    local is_foreign = not renamed[name:upper()] and (M.is_foreign(name:lower():match "^[^|]*") or M.resolve(name))
    return not is_foreign and "there is no command " .. name or nil
  elseif new:find "[%c|]" or #new > LONGEST_NEW_NAME then
    return ("%q cannot be a command's name"):format(new)
  end
  local other = by_name[new:upper()]
  local was_free = other and (other.options.gated == "commands_of_8" or other.options.unlogged)
  if other and (other == entry or not was_free or other.called ~= other.name) then
    return "there is a command " .. new .. " already"
  elseif other then -- the name was free in an earlier release
    rename(new, "")
  end
  by_name[name:upper()], by_name[name:lower()] = nil, nil
  M.names:unbind(name)
  renamed[name:upper()] = entry
  entry.called = new:lower()
  if new ~= "" then
    by_name[new:upper()], by_name[new:lower()] = entry, entry
  end
  if new ~= "" and #new <= LONGEST_NAME then
    M.bind(M.names, new, entry)
  end
end

---Gives commands other names in this process, or none: "".
---@param names table<string, string>
---@return boolean? done
---@return string? fault  about the first, by its name, that cannot be; those before it have their new names
function M.rename_all(names)
  for _, name in ipairs(sorted.keys(names)) do
    local fault = rename(name, names[name])
    if fault then
      return nil, fault
    end
  end
  return true
end

---Whether clients find a command, or its container, under another name than the log has it.
---@param entry lunode.kv.entry
---@return boolean
function M.is_renamed(entry)
  return renamed[entry.log_name:upper()] ~= nil
end

---Whether any command has another name than the log has it.
---@return boolean
function M.has_renamed()
  return next(renamed) ~= nil
end

---The entry that this process has for a command's original name, whatever it is called now.
---@param name string
---@return table? entry
function M.find_registered(name)
  return renamed[name:upper()] or M.find(name)
end

---The entry itself, unless it is a custom command: then the built-in command that it replaces, if any.
---@param entry table?
---@return table?
function M.built_in(entry)
  if entry and entry.custom and not entry.custom.is_declared then
    return entry.custom.replaced
  end
  return entry
end

---For `pin`, if a command was logged without declarations. Its member had replaced no built-in command that it uses,
---so a custom command of this process is found only if no built-in one has its name.
M.UNDECLARED = {}

local pinned = nil
local hides = setmetatable({ [M.UNDECLARED] = false }, { __mode = "k" }) -- is_built_in_hidden, by pinned table

---Sets the custom commands that `find_logged` and `subcommand` find in place of those of this process.
---@param commands table<string, lunode.kv.entry>?  by name in upper case, and also in lower; nil: those of this process
---@return table<string, lunode.kv.entry>? before
function M.pin(commands)
  local before = pinned
  pinned = commands
  return before
end

---Returns all that the results of `find_logged` and `is_foreign` depend on, for those who cache them.
---@return integer registered, table? pinned, boolean is_redis_8
function M.scope()
  return M.registered, pinned, not applying or applying.commands_of_8
end

---Whether a pinned command has the name of a built-in command.
---@return boolean
function M.is_built_in_hidden()
  if pinned and hides[pinned] == nil then
    hides[pinned] = false
    for name in pairs(pinned) do
      hides[pinned] = hides[pinned] or unless_unlogged(M.built_in(M.find_registered(name))) ~= nil
    end
  end
  return hides[pinned] or false
end

---The entry of a command as the log calls it: by its own name, whatever it is called now.
---@param name string
---@return table? entry
function M.find_logged(name)
  local entry = by_name[name]
  if entry and entry.name == name and not entry.custom and (not pinned or hides[pinned] == false) then
    return unless_too_new(entry)
  elseif pinned then
    entry = pinned[name] or pinned[name:upper()] or unless_too_new(M.built_in(M.find_registered(name)))
    if entry or pinned ~= M.UNDECLARED then
      return entry
    end
  end
  return unless_too_new(M.find_registered(name))
end

---The command inside a logged ONCE, and its arguments; nil if ONCE refuses it.
---@param args string[]  of ONCE
---@return lunode.kv.entry?
---@return string[]
function M.inside_once(args)
  return assert(M.built_in(M.find_registered "once")).inner(args, true)
end

---The names of all that the log may have, subcommands and those that no client can find any more among them; sorted.
---@return string[]
function M.logged_names()
  local set = {}
  for _, home in ipairs { by_name, renamed, pinned } do
    for _, entry in pairs(home) do
      set[entry.name] = unless_unlogged(entry) or set[entry.name]
      for _, sub in pairs(entry.subcommands) do
        set[sub.name] = unless_unlogged(sub) or set[sub.name]
      end
    end
  end
  return sorted.keys(set)
end

---The entry of a command, its name in any case.
---@param name string
---@return table? entry
function M.find(name)
  return by_name[name] or #name <= LONGEST_NEW_NAME and by_name[name:upper()] or nil
end

---@param container table
---@param name string
---@return table? entry
function M.subcommand(container, name)
  local home = container.subcommands
  local entry = home[name] or #name <= LONGEST_NAME and home[name:upper()] or nil
  if pinned then
    return M.built_in(entry) or pinned == M.UNDECLARED and entry or nil
  end
  return entry
end

---Formats a number so that it parses to the same value; tostring keeps only 14 digits of a float.
---@param number number
---@return string
function M.exact(number)
  local text = tostring(number)
  return tonumber(text) == number and text or ("%.17g"):format(number)
end

---A command as code gives it: its name, and its arguments as text. Misuse raises at the caller's caller.
---@param format fun(number: number): string
---@param ... string|number
---@return string name
---@return string[] args
function M.words(format, ...)
  local words = table.pack(...)
  for i = 1, math.max(words.n, 1) do
    local word = words[i]
    if type(word) ~= "string" and type(word) ~= "number" then
      error(("call: word %d of the command is a %s; give strings and numbers"):format(i, type(word)), 3)
    end
    words[i] = type(word) == "string" and word or format(math.tointeger(word) or word)
  end
  return words[1], table.move(words, 2, words.n, 1, {})
end

---The entry that runs a command, a subcommand's where it has one; or why there is none.
---@param name string
---@param args string[]
---@param find fun(name: string): table?  `find`, `find_logged` or `find_registered`
---@return table? entry
---@return lunode.resp.raw? refusal
function M.entry_for(name, args, find)
  local entry = find(name)
  if entry and not entry.direct and args[1] then
    entry = find == M.find_registered and entry.subcommands[args[1]:upper()] or M.subcommand(entry, args[1])
  end
  if not entry then
    return nil, errors.quoting("ERR unknown command '%s'", name)
  elseif #args < entry.min or #args > entry.max then
    return nil, entry.wrong_arity
  end
  return entry
end

---As `find`, and "client|id" finds the subcommand.
---@param name string
---@return table? entry
function M.resolve(name)
  local container, own = name:match("^(.-)|(.+)$")
  if container == nil then
    return M.find(name)
  end
  container = M.find(container)
  return container and M.subcommand(container, own)
end

---The entries in `home` (default: all commands), ordered by name.
---@param home? table
---@return table[]
function M.list(home)
  local list = {}
  for name, entry in pairs(home or by_name) do
    if name == name:lower() then
      list[#list + 1] = entry
    end
  end
  table.sort(list, function(a, b)
    return a.name < b.name
  end)
  return list
end

return M
