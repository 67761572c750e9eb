-- A command in the one form in which everybody finds it: who runs one need not know how its handler was written. Made
-- when the command is registered (kv.command), or for a command that the node gives itself. Runs nothing.
local resp = require "lunode.resp"

local M = {}

---@class lunode.kv.entry
---@field name string       in lower case; a subcommand's "client|id"
---@field called string?    the name under which clients find it now; nil: they do not
---@field log_name string   the name in the log, whatever clients call it
---@field counted_as string|false  its name in INFO commandstats; false: it is the node's own, and in no statistics
---@field min integer       arguments after the name; a subcommand's own name counts as one
---@field max number
---@field run fun(ctx: lunode.kv.ctx, args: string[]): any
---@field short? fun(ctx: lunode.kv.ctx, a: any, b: any, c: any): any  the same for a short message: its arguments as
---   the decoder gives them, strings or views
---@field write boolean
---@field reads boolean
---@field blocks boolean
---@field touches "nothing"|"keys"|"all"  what it may change: nothing that could be watched, the keys that its arguments
---   name, or any key
---@field returns_errors boolean  its errors may be returned; else they are all raised
---@field simple boolean    a short message of it needs no more than a call: it only reads, and raises its errors
---@field sampled boolean   it takes so little time that not every call is timed (kv.node.timing)
---@field every integer     of how many calls one is timed (kv.node.timing)
---@field left integer      calls until then
---@field is_listed boolean  kv.node.timing knows of it
---@field guard? fun(session: lunode.kv.session): any  asked right before it runs: what it is refused with, if anything
---@field allows_busy boolean  it runs also while a script lasts (kv.path.lasting)
---@field lasts "SCRIPT"|"FUNCTION"|nil  it runs a script, which may last, and is killed so
---@field becomes_another boolean?  `arrive` is called in any case, and gives what runs
---@field replicated? fun(args: string[]): lunode.kv.entry?, any  the form that a replicated log takes, and its
---   arguments; or nil and an error
---@field queued? fun(node: lunode.kv.node, name: string, args: string[]): lunode.kv.entry, string, string[]  what a
---   transaction has in its place
---@field inner? fun(args: string[], in_script: boolean?): lunode.kv.entry?, string[]  the command that it runs
---@field reading lunode.kv.entry?  what runs in place of it where a write would have to wait, or be refused
---@field direct boolean    it has no subcommands to look for
---@field subcommands table<string, lunode.kv.entry>
---@field scripted boolean?  scripts may call it, and nothing more is to be asked (kv.commands.script_runner)
---@field cost? function    what it costs a script beside that (kv.commands.script_costs)
---@field custom? {run: function?, replaced: lunode.kv.entry?, is_declared: boolean?}  set for a custom command: its
---   handler and the built-in command that it replaces; or that the entry was made from the log (kv.custom)
---@field options table     as given

-- Arguments that a handler without `variadic` can be given: Lua's stack ends at a million.
local MOST_PARAMETERS = 100000
M.MAX_PARAMETERS = MOST_PARAMETERS

local unpack = table.unpack

---Whether a function takes any number of arguments.
---@param run function
---@return boolean
function M.counts_its_arguments(run)
  return debug.getinfo(run, "u").isvararg
end

-- run(ctx, args) for every handler. A subcommand's gets the arguments after its own name.
local function list_form(options, is_subcommand)
  local run, first = options.run, is_subcommand and 2 or 1
  if options.variadic and not is_subcommand then
    return run
  elseif options.variadic then
    return function(ctx, args)
      ctx.word = args[1]
      return run(ctx, table.move(args, 2, #args, 1, {}))
    end
  end
  return function(ctx, args)
    ctx.word = args[first - 1] -- a subcommand's name as it was sent
    return run(ctx, unpack(args, first, math.min(#args, MOST_PARAMETERS)))
  end
end

-- A short message's handler is called with three arguments, nil where there are fewer; one that counts its own does not
-- get these.
local function for_three(run)
  if not M.counts_its_arguments(run) then
    return run
  end
  return function(ctx, a, b, c)
    if c then
      return run(ctx, a, b, c)
    elseif b then
      return run(ctx, a, b)
    elseif a then
      return run(ctx, a)
    end
    return run(ctx)
  end
end

-- nil: it has none.
local function short_form(options)
  local own = options.views or options.short or options.list
  if own then
    return for_three(own)
  elseif options.listed then
    local run, words = list_form(options, false), resp.words
    return function(ctx, args)
      return run(ctx, { words(args) })
    end
  end
  return options.run and not options.variadic and for_three(options.run) or nil
end

-- What it may change, of all that can be watched.
local function what_it_touches(options)
  if options.touches == false then
    return "nothing"
  end
  local names_keys = (options.keys or options.numkeys or options.keyword or options.getkeys)
    and options.access ~= "not_key"
  return names_keys and "keys" or "all"
end

local function to_set(list)
  local set = {}
  for _, word in ipairs(list or {}) do
    set[word] = true
  end
  return set
end

-- The same command, which writes nothing.
local function reading_form(name, options, container)
  local own = {}
  for field, value in pairs(options) do
    own[field] = value
  end
  own.effect = nil
  return M.new(name, own, container)
end

---Makes an entry of a command's options.
---@param name string
---@param options table  lunode.kv.command_options; of a command of the node's own also log_name, counted_as, touches,
---   verify, guard
---@param container? lunode.kv.entry  the command that it is a subcommand of
---@return lunode.kv.entry
function M.new(name, options, container)
  local flags, arity, counted_as = to_set(options.flags), options.arity or -1, options.counted_as
  local own_short_form = options.views or options.short or options.list
  name = name:lower()
  if counted_as == nil then
    counted_as = name
  end
  return {
    name = name,
    called = nil,
    log_name = options.log_name or container and container.name or name,
    counted_as = counted_as,
    min = math.abs(arity) - 1,
    max = arity > 0 and arity - 1 or math.huge,
    run = options.run and list_form(options, container ~= nil),
    short = not container and short_form(options) or nil,
    write = flags.write or options.effect == "write",
    reads = flags.readonly or options.effect == "readonly",
    touches = what_it_touches(options),
    returns_errors = not own_short_form,
    simple = own_short_form ~= nil and not flags.write and options.effect ~= "write",
    sampled = flags.fast or options.views ~= nil,
    no_auth = flags.no_auth or false,
    blocks = flags.blocking or false,
    allows_busy = flags.allow_busy or false,
    lasts = nil,
    no_multi = flags.no_multi or false,
    admin = flags.admin or false,
    skip_slowlog = flags.skip_slowlog or not counted_as,
    may_replicate = options.may_replicate or false,
    arrive = options.arrive,
    immediate = options.immediate or false,
    refused = options.refused,
    guard = options.guard,
    every = 0,
    left = 0,
    reading = flags.readonly and options.effect == "write" and reading_form(name, options, container) or nil,
    is_listed = false,
    direct = true,
    subcommands = {},
    wrong_arity = resp.error(("ERR wrong number of arguments for '%s' command"):format(name)),
    options = options,
  }
end

return M
