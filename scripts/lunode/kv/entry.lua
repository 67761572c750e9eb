-- A command in the one form in which everybody finds it: who runs one need not know how its handler was written. Made
-- when the command is registered (kv.command), or for a command that the node gives itself. Runs nothing.
local collections = require "lunode.collections"
local resp = require "lunode.resp"

local M = {}

---@class lunode.kv.entry
---@field name string  in lower case; "client|id" for a subcommand
---@field called string?  the name that clients currently use; nil if the command is disabled
---@field log_name string  the name in the log, unaffected by renaming
---@field counted_as string|false  the name in INFO commandstats; false for internal commands, which are not counted
---@field min integer  minimum number of arguments after the name, including a subcommand's name
---@field max number
---@field run fun(ctx: lunode.kv.ctx, args: string[]): any
---@field short? fun(ctx: lunode.kv.ctx, a: any, b: any, c: any): any  the handler for a short message; receives strings
---  or views from the decoder
---@field write boolean
---@field reads boolean
---@field blocks boolean
---@field touches "nothing"|"keys"|"all"  the keys that it may change: none that can be watched, those in its arguments,
---  or any
---@field returns_errors boolean  the handler may return errors; otherwise it always raises them
---@field simple boolean  it only reads and raises its errors, so a short message can call it directly
---@field sampled boolean  the command is fast, so only some calls are timed (kv.node.timing)
---@field every integer  sampling interval in calls (kv.node.timing)
---@field left integer  calls until the next sample
---@field is_listed boolean  registered with kv.node.timing
---@field guard? fun(session: lunode.kv.session): any  called just before the command runs; returns an error to refuse
---  it
---@field allows_busy boolean  the command is allowed during a long-running script (kv.path.lasting)
---@field lasts "SCRIPT"|"FUNCTION"|nil  set if the command runs a script; names the command whose KILL stops it
---@field becomes_another boolean?  `arrive` is always called, and returns the command to run
---@field replicated? fun(args: string[]): lunode.kv.entry?, any  returns the command and arguments to write to a
---  replicated log, or nil and an error
---@field queued? fun(node: lunode.kv.node, name: string, args: string[]): lunode.kv.entry, string, string[]  returns
---  the command that a transaction queues instead
---@field inner? fun(args: string[], in_script: boolean?): lunode.kv.entry?, string[]  returns the command that this one
---  wraps
---@field pattern_option? fun(args: string[], read_only: boolean): string?  of SORT: an option that reads other keys
---@field reading lunode.kv.entry?  the read-only variant, which runs if a write would wait or be refused
---@field direct boolean  the command has no subcommands
---@field subcommands table<string, lunode.kv.entry>
---@field scripted boolean?  scripts may call it without further checks (kv.commands.script_runner)
---@field cost? function  returns the extra steps that it costs a script (kv.commands.script_costs)
---@field custom? {run: function?, replaced: lunode.kv.entry?, is_declared: boolean?}  for a custom command: its
---  handler, the built-in command that it replaces, and whether the definition came from the log (kv.custom)
---@field options table  the options that defined the command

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

---@param list string[]?
---@return table<string, true>
function M.to_set(list)
  return collections.set_of(list or {})
end

-- The same command, which writes nothing.
local function reading_form(name, options, container)
  local own = collections.merge({}, options)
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
  local flags, arity, counted_as = M.to_set(options.flags), options.arity or -1, options.counted_as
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
