-- `lunode repl --sim`: a cluster of kv, a service or a custom node under the debugger; and the test of a saved session.

local collections = require "lunode.util.collections"
local debugger = require "lunode.repl.debugger"
local saved_sessions = require "lunode.test.saved.session"
local sim = require "lunode.sim"
local text_file = require "lunode.util.text_file"
local timelines = require "lunode.repl.debugger.timeline"

local M = {}

local START = 1 -- the virtual time at which the prompt opens: the members have connected by then
local TICKS = 10 -- events in a second of an idle world, so that the prompt can stop there

-- ---------------------------------------------------------------- the cluster

local function kv_main(id, init)
  ---@diagnostic disable-next-line: duplicate-set-field
  require("lunode.logger").sink = function(level, line)
    print(level .. ": " .. line)
  end
  local node = assert(require("lunode.kv").start {
    id = id, host = "0.0.0.0", port = 7000, dir = "data", protected = false,
    cluster = { listen = "0.0.0.0:7001", address = init[id], init = init },
  })
  require("lunode.loop").run()
  os.exit(node.failed and 1 or 0)
end

local function start_kv(world, _, members)
  local init = {}
  for i = 1, members do
    init["n" .. i] = ("n%d:7001"):format(i)
  end
  for i = 1, members do
    world:node("n" .. i, kv_main, { "n" .. i, init })
  end
end

local SERVICE_PORTS = { redis = 7002 }

-- The script's settings come from the environment, as in a process.
local OPTIONS = { env = setmetatable({}, { __index = function(_, name)
  return name:find "^LUNODE_" and os.getenv(name) or nil
end }) }

local function start_service(world, file, members)
  require("lunode.service").simulate(world, file, members, OPTIONS)
  for _, node in ipairs(world.nodes) do
    node.args[4].redis_listen = "0.0.0.0:" .. SERVICE_PORTS.redis
  end
end

local function start_custom(world, file, members)
  world:cluster(file, members, OPTIONS)
end

local function start_of(file)
  if file == "kv" then
    return start_kv
  end
  local text, err = text_file.read(file)
  if not text then
    error(err, 0)
  end
  local kind = require("lunode.release.source").kind(text)
  return kind == "service" and start_service or kind == "node" and start_custom
    or error(("%s does not return node.define or service.define; a plain script runs in a sim_it test, which "
      .. "`lunode test --repl` opens"):format(file), 0)
end

local function tick(world, count)
  world:at(count / TICKS, tick, world, count + 1)
end

local function new_timeline(file, members, seed)
  local start = start_of(file)
  local timeline = timelines.new(function(attach)
    local world = sim.new { seed = seed }
    attach(world)
    return select(2, pcall(function()
      start(world, file, members)
      tick(world, 1)
      world:drive(math.huge)
    end))
  end)
  if timeline.ended then
    error((timeline.failure:gsub("\nstack traceback:%s*$", "")), 0)
  end
  timeline:go_to_time(START)
  return timeline, start == start_service and SERVICE_PORTS or nil
end

-- ---------------------------------------------------------------- a test

-- Returns the options, the body and the hooks of a sim_it test, without registering any test of its file.
local function find_test(file, wanted)
  local scope, found = { name = "", before = {}, after = {} }, nil
  local function ignore() end
  local env = {
    it = ignore, real_it = ignore, pending = ignore, describe_both = ignore, teardown = ignore,
    assert = require "luassert",
  }
  function env.describe(name, fn)
    scope = { name = scope.name .. name .. " ", before = {}, after = {}, outer = scope }
    fn()
    scope = scope.outer
  end
  function env.sim_it(name, options, fn)
    if scope.name .. name == wanted then
      found = { scope = scope, options = fn and options or {}, fn = fn or options }
    end
  end
  function env.before_each(fn) table.insert(scope.before, fn) end
  function env.after_each(fn) table.insert(scope.after, fn) end
  env.context, env.setup, env.lazy_setup = env.describe, env.before_each, env.before_each
  assert(loadfile(file, "t", setmetatable(env, { __index = _G })))()
  return found or error(("test.prompt: %s has no sim_it test named '%s'"):format(file, wanted), 0)
end

local function run_within(scope, fn, ...)
  if not scope then
    return fn(...)
  end
  return run_within(scope.outer, function(...)
    for _, hook in ipairs(scope.before) do
      hook()
    end
    local _ <close> = setmetatable({}, { __close = function()
      for _, hook in ipairs(scope.after) do
        hook()
      end
    end })
    fn(...)
  end, ...)
end

local function open_test(file, options, print_text)
  local test = assert(find_test(file, options.test)) --[[@as table]]
  local timeline = timelines.new(function(attach, keep)
    local world_options = collections.merge({}, test.options.world)
    world_options.seed, world_options.keep = options.seed, keep
    local world = sim.new(world_options)
    attach(world)
    return select(2, pcall(run_within, test.scope, test.fn, world))
  end, options.keep)
  timeline:go(options.event or 1)
  return debugger.new(timeline, { print = print_text })
end

---The options of `test.prompt`.
---@class lunode.test.prompt_options
---@field members? integer  (default 3)
---@field seed? integer  (default 1)
---@field test? string  the full name of a `sim_it` test to open; the file is then its spec
---@field keep? integer[]  with `test`: the ids of the faults to apply (default: all)
---@field event? integer  with `test`: the event to start at (default 1)

---@param file string  a script's path, or "kv"
---@param options lunode.test.prompt_options
---@param print_text fun(text: string)
---@return lunode.repl.debugger
function M.open(file, options, print_text)
  if options.test then
    return open_test(file, options, print_text)
  end
  local members, seed = options.members or 3, options.seed or 1
  local timeline, ports = new_timeline(file, members, seed)
  local backend = debugger.new(timeline, { print = print_text, endless = true, ports = ports })
  saved_sessions.record(backend, "lunode repl --sim", file, { members = members, seed = seed })
  return backend
end

return M
