-- Whatever a handler does, gets, returns or raises ends that call alone: generated handlers on real members.

local http = require "lunode.http"
local json = require "lunode.json"
local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local msgpack = require "lunode.msgpack"
local ports = require "lunode.test.ports"
local prng = require "spec.support.prng"
local redis = require "spec.support.redis"
local rpc = require "lunode.rpc"
local service = require "lunode.service"
local services = require "spec.support.services"
local task = require "lunode.task"

local FULL = os.getenv "LUNODE_FULL" == "1"
local SEEDS = tonumber(os.getenv "LUNODE_SEEDS") or FULL and 20 or 1
local HANDLERS = FULL and 400 or 200

local PRELUDE = [[
local msgpack, task = require "lunode.msgpack", require "lunode.task"
local kept = {}
local function nest(depth) local t = {} for _ = 1, depth do t = { t } end return t end
local function cycle() local t = {} t.self = t return t end
local function shared(depth) local t = { 1 } for _ = 1, depth do t = { t, t } end return t end
local function recurse() return 1 + recurse() end
local function recurse_in_c() return ("x"):gsub("x", recurse_in_c) end
local function spin() while true do end end
local function trap(fn)
  return setmetatable({}, { __index = fn, __tostring = fn, __len = fn, __pairs = fn, __concat = fn, __close = fn,
    __eq = fn, __name = {} })
end]]

local VALUES = {
  "nil", "false", "0/0", "math.huge", "math.mininteger", '""', '"\\xff\\0\\r\\n"', '("x"):rep(70000)', "print", "ctx",
  "ctx.store", "coroutine.create(spin)", "msgpack.null", "{}", "{ 1, nil, 3 }", "{ [1.5] = 1, [true] = 2 }",
  "{ [{}] = 1 }", "{ [msgpack.null] = 1 }", "{ print }", "{ 0/0 }", "cycle()", "nest(27)", "nest(28)", "nest(29)",
  "nest(30)", "nest(31)", "nest(32)", "nest(5000)", "shared(60)", "trap(error)", "trap(spin)", "trap(recurse)",
  "trap(coroutine.yield)", "trap(function() return {} end)", "{ code = {}, message = cycle() }",
  '{ code = "\\r\\n", message = "\\xff" }', '{ code = "", message = "" }', "{ message = trap(error) }", "...", "(...)",
  "{ ... }", "msgpack.array { n = 1 << 40 }", 'msgpack.array { n = "x" }', "require('lunode.resp').null",
  '{ ok = "\\r\\n" }', "require('lunode.json').null",
}

-- Each $ is a value.
local STEPS = {
  "ctx.store:put('v', $)", "ctx.store:put($, 1)", "ctx.store:put('t', 1, $)", "ctx.store:get($)", "ctx.store:get 'v'",
  "ctx.store:delete($)", "for _ in ctx.store:scan($, $) do end", "for _ in ctx.store:scan('v', 'w', $) do end",
  "for _ in ctx.store:scan_prefix($) do end", "while true do for _ in ctx.store:scan() do end end",
  "local all = {} while true do for _, v in ctx.store:scan 'big' do all[#all + 1] = v end end",
  "for i = 1, math.huge do pcall(ctx.store.put, ctx.store, 'w' .. i, ('x'):rep(1000)) end", "ctx.store.get($, 'v')",
  "ctx:random($, $)", "ctx:keys()", "ctx:at($)", "ctx.id($)", "ctx.store = $", "rawset(ctx.store, 'ctx', $)",
  "spin()", "recurse()", "recurse_in_c()", "while true do pcall(spin) end", "xpcall(error, spin)",
  "xpcall(recurse, recurse)", "coroutine.wrap(spin)()", "coroutine.yield($)", "task.sleep(1)", "local _ <close> = $",
  "local s = 'x' while true do s = s .. s end", "local t = {} for i = 1, math.huge do t[i] = {} end",
  "local _ = ('x'):rep(1 << 40)", "local _ = ('a'):rep(40):find(('a*'):rep(40) .. 'b')", "table.unpack({}, 1, 1e7)",
  "table.sort({ 3, 1, 2, 5, 4 }, function() return true end)", "table.move({}, 1, 1 << 50, 2)", "global = 1",
  "os.exit(1)", "io.read()", "require 'missing'", "kept.ctx, kept.scan = ctx, ctx.store:scan()",
  "kept.ctx.store:put('stale', 1)", "kept.scan()", "task.spawn(function() task.sleep(0) ctx.store:put('stale', 1) end)",
  "local function f() for _ in ctx.store:scan 'big' do f() end end f()", "msgpack.encode($)", "tostring($)",
  "local function f() ctx.store:get 'big' return ('x'):gsub('x', f) end f()",
  "local function f() ctx.store:scan 'big'() return pcall(f) end f()",
}

local ENDINGS = { "return $", "return $, $", "return nil, $", "return nil, $, $", "error($)", "error($, 0)" }

local function fill(rng, template)
  return (template:gsub("%$", function()
    return rng:pick(VALUES)
  end))
end

local function generate(rng)
  local handlers = {}
  for i = 1, HANDLERS do
    local steps = { ("function(ctx, ...) ctx.store:put('done/%d', true)"):format(i) }
    for _ = 1, rng:int(0, 2) do
      steps[#steps + 1] = (rng:odds(0.3) and "pcall(function(...) %s end, ...)" or "do %s end")
        :format(fill(rng, rng:pick(STEPS)))
    end
    handlers[i] = ("h%d = %s %s end"):format(i, table.concat(steps, " "), fill(rng, rng:pick(ENDINGS)))
  end
  return handlers, kit.script(([[
    write = {
      count = function(ctx)
        ctx.store:put("big", ("x"):rep(20000))
        ctx.store:put("count", (ctx.store:get "count" or 0) + 1)
        return ctx.store:get "count"
      end,
      %s
    },
    read = { get = function(ctx, key) return ctx.store:get(key) end }]]):format(table.concat(handlers, ",\n")), PRELUDE)
end

local function arguments(rng)
  local args, nested = {}, {}
  for _ = 1, rng:int(0, 28) do
    nested = { nested }
  end
  for i = 1, rng:weighted { { 20, rng:int(0, 3) }, { 1, 20000 } } do
    args[i] = i > 3 and 1 or rng:pick { 1, -0.5, "", "\0", ("y"):rep(5000), true, msgpack.null, nested, { a = { 1 } } }
  end
  return args
end

-- Each returns whether the call reported success, and if not, whether its error is definite.
local function protocols(address, redis_port, http_address, client)
  local peer, resp_client = rpc.peer(address), nil
  return peer, {
    function(name, args)
      local _, err = peer:call(name, args, { timeout = 60 })
      return not err, err and err.definite
    end,
    function(name, args)
      local _, err = client:call(name, args, { key = name })
      return not err, err and err.definite
    end,
    function(name, args)
      resp_client = resp_client or redis.connect("127.0.0.1", redis_port)
      local reply = resp_client:raw { name, tostring(#args) }
      return reply:sub(1, 1) ~= "-", not reply:find "^-ERESULT"
    end,
    function(name, args)
      local response = assert(http.request("POST", ("http://%s/%s"):format(http_address, name), {
        body = json.encode(args), timeout = 60,
      }))
      return response.status == 200, response.status ~= 200 and json.decode(response.body).definite
    end,
  }
end

describe("a generated handler", function()
  for seed = 1, SEEDS do
    it("fails its own call and nothing else, seed " .. seed, function()
      local rng, redis_port, http_address = prng.new(seed), ports.free(), "127.0.0.1:" .. ports.free()
      local handlers, script = generate(rng)
      local limits = { "--operation-instructions", "200000", "--operation-memory", "4000000" }
      local cluster = services.start(script, 2, function(i)
        return i == 1 and { "--redis-listen", "127.0.0.1:" .. redis_port, "--http-listen", http_address } or {}
      end, table.unpack(limits))
      local client <close> = service.connect(cluster.addresses, { timeout = 60 })
      local count, outcomes = assert(client:count()), { [true] = 0, [false] = 0 }
      local peer <close>, ways = protocols(cluster.addresses[rng:int(1, 2)], redis_port, http_address, client)
      for i, handler in ipairs(handlers) do
        require("lunode.test.body").extend()
        local bystander, way = task.spawn(client.count, client), rng:int(1, #ways)
        local is_ok, is_definite = ways[way]("h" .. i, arguments(rng))
        local context = ("protocol %d: %s"):format(way, handler)
        for _, node in ipairs(cluster.nodes) do
          assert(node:is_alive(), node:is_alive() or context .. "\n" .. node:stderr():sub(-2000))
        end
        count, outcomes[is_ok] = count + 1, outcomes[is_ok] + 1
        assert.equal(count, bystander:join(), context)
        assert.equal(is_ok or not is_definite, client:get("done/" .. i) == true, context)
      end
      assert.is_true(outcomes[true] > HANDLERS // 20 and outcomes[false] > HANDLERS // 2)
      assert.is_nil(client:get "stale")
      peer:close()
      cluster.kill(1)
      cluster.kill(2)
      assert.equal(count + 1, client:count())
      local code, out, err = lunode.run { "cluster", "verify", "--node", table.concat(cluster.addresses, ",") }
      assert.equal(0, code, out .. err)
    end)
  end
end)
