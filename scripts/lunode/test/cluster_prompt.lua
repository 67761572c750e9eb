-- `lunode repl --sim`: a cluster of kv, a service or a custom node under the debugger, and the spec that `save` writes.

local debugger = require "lunode.repl.debugger"
local inspect = require "lunode.repl.inspect"
local sim = require "lunode.sim"
local text_file = require "lunode.text_file"
local timelines = require "lunode.repl.timeline"

local M = {}

local START = 1 -- the virtual time at which the prompt opens: the members have connected by then
local TICKS = 10 -- events in a second of an idle world, so that the prompt can stop there
local LITERAL = { depth = 16, items = 1000, bytes = 1 << 16, size = 1 << 20, width = 100 }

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
  local kind = require("lunode.node.script").kind(text)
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

-- ---------------------------------------------------------------- save

-- The values as a Lua table, or nil if no table compares equal to them, as with functions. Listings such as messages()
-- have none either: they show the simulator, and would change with any release.
local function literal(values)
  if (debug.getmetatable(values[1]) or {}).__text then
    return nil
  end
  local list = table.move(values, 1, values.n, 1, {})
  local text = inspect.inspect(list, LITERAL)
  local ok, again = pcall(load("return " .. text, "=literal", "t", { math = math }) or error)
  return ok and inspect.inspect(again, LITERAL) == text and text:gsub("\n", "\n  ") or nil
end

-- One input as statements of a spec.
local function statement(code, outcome, values)
  code = code:gsub("^%s*=", ""):match "^%s*(.-)[%s;]*$"
  local is_expression = load("return " .. code) ~= nil
  local finish = code:find "%-%-" and "\n" or " " -- a comment must not swallow what follows
  local block = ("function() %s%s%send"):format(is_expression and "return " or "", code, finish)
  if outcome.status ~= "ok" then
    local message = outcome.text:match "^[^\n]*":gsub("^.-:%d+: ", "") -- as luassert removes a position
    return (is_expression or load(code)) and ("assert.error_matches(%s, %q, 1, true)"):format(block, message) or nil
  end
  local expected = values.n > 0 and literal(values)
  if expected then
    return ("assert.same(%s, { %s%s})"):format(expected, is_expression and code or "(" .. block .. ")()",
      is_expression and finish or " ")
  end
  local is_plain = load(code .. "\nlocal _") and not code:find "%f[%w_]local%f[^%w_]" and not code:find "^%("
  return is_plain and code or ("assert.has_no_error(%s)"):format(block)
end

local SPEC = [[
it("replays a session of `lunode repl --sim`", function()
  local assert = assert
  local _ENV <close> = require("lunode.test").prompt(%q, { members = %d, seed = %d })
%s
end)
]]

local function save(path, text)
  if type(path) ~= "string" or not path:find "%.lua$" then
    error('save: expected the name of a Lua file, as in save "x_spec.lua"', 0)
  end
  local old = text_file.read(path)
  if old and old:sub(1, 40) ~= SPEC:sub(1, 40) then
    error(("save: %s exists, and is not a saved session; choose another name"):format(path), 0)
  end
  local file, err = io.open(path, "w")
  if file then
    err = select(2, file:write(text)) or select(2, file:close())
  end
  return err and error("save: " .. err, 0)
end

---@class lunode.test.prompt_options
---@field members? integer  (default 3)
---@field seed? integer  (default 1)

---@param file string  a script's path, or "kv"
---@param options lunode.test.prompt_options
---@param print_text fun(text: string)
---@return lunode.repl.debugger
function M.open(file, options, print_text)
  local members, seed, lines, is_saving = options.members or 3, options.seed or 1, {}, false
  local timeline, ports = new_timeline(file, members, seed)
  local backend = debugger.new(timeline, {
    print = print_text, endless = true, ports = ports,
    objects = {
      save = function(path)
        is_saving = true
        save(path, SPEC:format(file, members, seed, table.concat(lines, "\n")))
        print_text(("wrote %s; run it with `lunode test %s`\n"):format(path, path))
      end,
    },
  })
  local eval = backend.eval
  function backend.eval(self, code, format)
    local before, outcome = timeline.at, nil
    local last = code:find "%f[%w_]_%f[^%w_]" and literal { rawget(self.session.env, "_"), n = 1 }
    local _ <close> = setmetatable({}, { __close = function() -- Ctrl-C unwinds this task
      local line = outcome and not is_saving and not outcome.note and statement(code, outcome, self.session.results)
      if not outcome or outcome.status == "interrupted" then
        line = (timeline.at < before and "back(%d)" or "step(%d)"):format(math.abs(timeline.at - before))
      end
      lines[#lines + 1] = line and (last and ("  _ = (%s)[1]\n  "):format(last) or "  ") .. line or nil
    end })
    is_saving = false
    outcome = eval(self, code, format)
    return outcome
  end
  return backend
end

return M
