-- FCALL FCALL_RO FUNCTION. How they run is in script_runner.lua, what is known of them in function_rows.lua.
--
-- At each call of a function, the library's variables have the values that its text gives them: what calls before have
-- made of them is on no other member, and in no replay.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local errors = require "lunode.kv.errors"
local function_dump = require "lunode.kv.commands.function_dump"
local function_rows = require "lunode.kv.commands.function_rows"
local glob = require "lunode.glob"
local help = require "lunode.kv.help"
local lasting = require "lunode.kv.path.lasting"
local resp = require "lunode.resp"
local runners = require "lunode.kv.commands.script_runner"
local script = require "lunode.script"

local head = script.head

local NOT_FOUND = resp.error("ERR Function not found")
local BAD_KEYS = resp.error("ERR Bad number of keys provided")
local NO_LIBRARY = resp.error("ERR Library not found")
local NO_FUNCTIONS = resp.error("ERR No functions registered")
local NO_PATTERN = resp.error("ERR library name argument was not given")
local FLUSH_MODE = resp.error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
local RESTORE_POLICY = resp.error("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")

-- ---- FCALL

local function fcall(read_only)
  return function(ctx, words)
    local run_known = ctx.run_known
    local reply = run_known and not read_only and run_known(words, true)
    if reply then
      return reply -- as nearly always
    end
    local runner = runners.of(ctx)
    local name, keys, count = head(words, false)
    local one = runner.cache:find_function(name)
    if not one then
      return NOT_FOUND
    end
    runners.check_keys(keys, count, BAD_KEYS)
    runners.check_effect(one, read_only)
    return runner:run(one, words, keys, read_only, true)
  end
end

local function may_write(session, args)
  local library = function_rows.find_by_function(session.node.db, args[1])
  for _, one in ipairs(library and library.functions or {}) do
    if one.name == args[1] then
      return one.flags[1] ~= "no-writes"
    end
  end
  return true
end

local FLAGS = { "noscript", "stale", "skip_monitor", "no_mandatory_keys" }
local NOTES = "A function may use its keys in any way that its command permits"

local function add(name, read_only, summary)
  local handler = fcall(read_only)
  command.command(name, {
    arity = -3, variadic = true, flags = read_only and { "readonly", table.unpack(FLAGS) } or FLAGS,
    effect = not read_only and "write" or nil, group = "scripting", acl = { "scripting" },
    numkeys = { 2, read_only and "RO access" or "RW access update", NOTES },
    since = "7.0.0", syntax = "function numkeys [key...] [arg...]", complexity = complexity.SCRIPT,
    summary = summary, views = true, run = handler,
  })
  local entry = command.find(name)
  entry.touches, entry.sampled, entry.lasts, entry.catches = "nothing", true, "FUNCTION", true -- as EVAL
  entry.may_write = not read_only and may_write or nil
end

add("FCALL", false, "Calls a function of a loaded library atomically")
add("FCALL_RO", true, "Calls a library's function that has the flag no-writes")

-- ---- FUNCTION

local ALL_SHARDS = { "request_policy:all_shards", "response_policy:all_succeeded" }

local function add_subcommand(name, options)
  options.group, options.acl, options.since = "scripting", { "scripting" }, "7.0.0"
  options.variadic = true
  command.command("FUNCTION|" .. name, options)
end

command.command("FUNCTION", {
  arity = -2, group = "scripting", since = "7.0.0", complexity = complexity.SUBCOMMAND,
  summary = "Manages libraries of Lua functions",
})

-- Runs a library, to see which functions it registers. Raises what is wrong with it.
local function examine(ctx, text)
  local name = function_rows.header(text)
  local runner, session = runners.of(ctx), ctx.session
  local _ <close> = setmetatable({}, { __close = function()
    ctx.session = session
  end })
  ctx.session = nil -- the reply is stored, so it must not be in this client's protocol
  local reply = runner:run(runner.cache:compile_library(text, "", true), { "", "0" }, 0, true)
  if errors.code(reply) then
    error(reply, 0)
  end
  local described = resp.encode(reply, 2)
  return { name = name, text = text, described = described, count = #resp.decode(described) }
end

add_subcommand("LOAD", {
  arity = -3, flags = { "write", "denyoom", "noscript" }, tips = ALL_SHARDS, syntax = "[REPLACE] function-code",
  complexity = complexity.SOURCE, summary = "Stores a Lua library and registers its functions",
  run = function(ctx, args)
    local replace = false
    for i = 1, #args - 1 do
      if args[i]:upper() ~= "REPLACE" then
        return errors.quoting("ERR Unknown option given: %s", args[i])
      end
      replace = true
    end
    local text = args[#args]
    local name = function_rows.header(text)
    if not replace and function_rows.find(ctx.db, name) then
      return errors.quoting("ERR Library '%s' already exists", name)
    end
    local library = examine(ctx, text)
    if library.count == 0 then
      return NO_FUNCTIONS
    end
    runners.of(ctx).cache:forget()
    function_rows.add(ctx.db, { library }, replace)
    return name
  end,
})

add_subcommand("DELETE", {
  arity = 3, flags = { "write", "noscript" }, tips = ALL_SHARDS, syntax = "library-name",
  complexity = complexity.SOURCE, summary = "Deletes a library with all of its functions",
  run = function(ctx, args)
    runners.of(ctx).cache:forget()
    return function_rows.delete(ctx.db, args[1]) and resp.OK or NO_LIBRARY
  end,
})

add_subcommand("FLUSH", {
  arity = -2, flags = { "write", "noscript" }, tips = ALL_SHARDS, syntax = "[ASYNC|SYNC]",
  complexity = complexity.SCRIPTS, summary = "Deletes all libraries",
  run = function(ctx, args)
    local mode = args[1] and args[1]:upper()
    if #args > 1 then
      return errors.subcommand_syntax(ctx, "FUNCTION")
    elseif mode and mode ~= "SYNC" and mode ~= "ASYNC" then
      return FLUSH_MODE
    end
    runners.of(ctx).cache:forget()
    function_rows.flush(ctx.db)
    return resp.OK
  end,
})

add_subcommand("DUMP", {
  arity = 2, flags = { "noscript" }, effect = "readonly", complexity = complexity.SOURCE,
  summary = "Encodes all libraries for FUNCTION RESTORE",
  run = function(ctx)
    local texts = {}
    for i, library in ipairs(function_rows.list(ctx.db)) do
      texts[i] = library.text
    end
    return function_dump.pack(texts)
  end,
})

local POLICIES = { FLUSH = true, APPEND = true, REPLACE = true }

add_subcommand("RESTORE", {
  arity = -3, flags = { "write", "denyoom", "noscript" }, tips = ALL_SHARDS,
  syntax = "serialized-value [FLUSH|APPEND|REPLACE]", complexity = complexity.SOURCE,
  summary = "Loads the libraries that FUNCTION DUMP has encoded",
  run = function(ctx, args)
    local policy = args[2] and args[2]:upper() or "APPEND"
    if #args > 2 then
      return errors.subcommand_syntax(ctx, "FUNCTION")
    elseif not POLICIES[policy] then
      return RESTORE_POLICY
    end
    local libraries = {}
    for i, text in ipairs(function_dump.unpack(args[1], ctx.db.redis_payloads)) do
      libraries[i] = examine(ctx, text)
    end
    runners.of(ctx).cache:forget()
    if policy == "FLUSH" then
      function_rows.flush(ctx.db)
    end
    function_rows.add(ctx.db, libraries, policy == "REPLACE")
    return resp.OK
  end,
})

local function describe(library, with_code)
  local functions = {}
  for i, one in ipairs(library.functions) do
    local flags = {}
    for k, flag in ipairs(one.flags) do
      flags[k] = resp.status(flag)
    end
    functions[i] = resp.map { "name", one.name, "description", one.description or resp.null, "flags", resp.set(flags) }
  end
  return resp.map {
    "library_name", library.name, "engine", "LUA", "functions", functions,
    with_code and "library_code" or nil, with_code and library.text or nil,
  }
end

add_subcommand("LIST", {
  arity = -2, flags = { "noscript" }, effect = "readonly", tips = { "nondeterministic_output_order" },
  syntax = "[LIBRARYNAME library-name-pattern] [WITHCODE]", complexity = complexity.SOURCE,
  summary = "Describes the libraries and their functions",
  grammar = "[WITHCODE!] [LIBRARYNAME! string] ...",
  run = function(ctx, with_code, pattern, args, at)
    if args then
      return not pattern and args[at]:upper() == "LIBRARYNAME" and NO_PATTERN
        or errors.quoting("ERR Unknown argument %s", args[at])
    end
    local list = {}
    for _, library in ipairs(function_rows.list(ctx.db)) do
      if not pattern or glob.match(pattern, library.name, true) then
        list[#list + 1] = describe(library, with_code)
      end
    end
    return list
  end,
})

add_subcommand("STATS", {
  arity = 2, flags = { "noscript", "allow_busy" }, effect = "readonly",
  tips = { "nondeterministic_output", "request_policy:all_shards", "response_policy:special" },
  complexity = complexity.CONSTANT, summary = "Describes the running function, and counts the libraries",
  run = function(ctx)
    local running = ctx.node.lasting
    running = running and not running.is_hold and running or nil
    if running and running.kind == "SCRIPT" then
      return running.busy
    end
    local libraries, functions = function_rows.list(ctx.db), 0
    for _, library in ipairs(libraries) do
      functions = functions + #library.functions
    end
    return resp.map {
      "running_script", running and running:describe() or resp.null,
      "engines", resp.map { "LUA", resp.map { "libraries_count", #libraries, "functions_count", functions } },
    }
  end,
})

add_subcommand("KILL", {
  arity = 2, flags = { "noscript", "allow_busy" },
  tips = { "request_policy:all_shards", "response_policy:one_succeeded" }, complexity = complexity.CONSTANT,
  summary = "Stops the running function and undoes its writes",
  run = function(ctx)
    return lasting.kill(ctx, "FUNCTION")
  end,
})

help.command("FUNCTION", { group = "scripting", acl = { "scripting" }, since = "7.0.0" })
