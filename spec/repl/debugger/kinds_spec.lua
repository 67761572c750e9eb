-- The reference of the simulator's prompt: each of its functions on each kind of node, and the same names in
-- `lunode attach` on a real member.
--
-- Each program adds the amounts that it is sent. Its line with the comment HERE stores the new `total`.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function custom(body)
  return 'local calls = 0\nreturn require("lunode.node").define { name = "sums", start = function(self)\n'
    .. body .. "\nend }"
end

local function service(body)
  return 'local calls = 0\nreturn require("lunode.service").define { name = "sums",\n' .. body .. "\n}"
end

local KV_SPEC = [[
sim_it("kv", function(world)
  for _, name in ipairs { "n1", "n2" } do
    world:node(name, function(id)
      local members = { n1 = "n1:7001", n2 = "n2:7001" }
      require "sums"
      assert(require("lunode.kv").start { id = id, host = "0.0.0.0", port = 7000, dir = "data", protected = false,
        cluster = { listen = "0.0.0.0:7001", address = members[id], init = members } })
    end, { name })
  end
  world:run(4.5)
end)
]]

-- `add` is a function body that sends `amount` to the member `at`. `views` are the same in `lunode attach`.
local KINDS = {
  {
    name = "a custom node", value = "self.store:get 'total'", rows = '"total"  7',
    variables = "calls, count, kept, rows, self",
    script = custom [[
      local kept, counter = self.store, {}
      function counter:new() return function() calls = calls + 1 return self end end -- another `self`
      local count = counter:new()
      self:serve { add = function(_, amount)
        local total = (kept:get "total" or 0) + amount
        kept:put("total", total) -- HERE
        count()
      end }]],
  },
  {
    name = "a machine with a table", value = "sums.total", variables = "calls, raft, rows, self, sums",
    script = custom [[
      local sums = { total = 0 }
      local raft = self:replicate { forward = true, state = sums, apply = function(state, amount)
        local total = state.total + amount
        state.total = total -- HERE
      end }
      self:serve { add = function(_, amount) calls = calls + 1 raft:propose(amount) return sums.total end }]],
  },
  {
    name = "a machine of bytes", value = "sum", variables = "calls, raft, rows, self, sum",
    script = custom [[
      local sum = 0
      local raft = self:replicate { forward = true,
        apply = function(entry)
          local total = sum + tonumber(entry.payload)
          sum = total -- HERE
        end,
        snapshot = function() return tostring(sum) end,
        restore = function(pieces) sum = tonumber(pieces()) end,
      }
      self:serve { add = function(_, amount) calls = calls + 1 return raft:propose(tostring(amount)) end }]],
  },
  {
    name = "a machine with a store", value = "tonumber(kept:get 'total' or 0)", rows = '"total"  "7"',
    variables = "calls, kept, raft, rows, self",
    script = custom [[
      local kept
      local raft = self:replicate { forward = true,
        attach = function(store) kept = store return true end,
        apply = function(entry)
          local total = tonumber(kept:get "total" or 0) + tonumber(entry.payload)
          kept:put("total", tostring(total)) -- HERE
        end,
      }
      self:serve { add = function(_, amount) calls = calls + 1 return raft:propose(tostring(amount)) end }]],
  },
  {
    name = "a service's operation", members = 2, value = "store:get 'total'", rows = '"total"  7',
    views = { "sums:twice()", "status().is_leader ~= nil", "metrics().service", "sessions()", "failures()" },
    script = service [[
      write = { add = function(ctx, amount)
        local total = (ctx.store:get "total" or 0) + amount
        ctx.store:put("total", total, 3600) -- HERE
        calls = calls + 1
        return total
      end },
      read = { twice = function(ctx) return 2 * ctx.store:get "total" end }]],
  },
  {
    name = "a service's table", value = "(store:get 'sums/a' or {}).total",
    rows = '"sums/a"  { id = "a", total = 7 }', prefix = "sums/",
    script = service [[
      tables = { sums = { fields = { total = "integer" }, index = { by_total = { "total" } } } },
      write = { add = function(ctx, amount)
        local total = (ctx.tables.sums:get "a" or { total = 0 }).total + amount
        calls = calls + 1
        return ctx.tables.sums:put { id = "a", total = total } -- HERE
      end }]],
  },
  {
    name = "a sharded service", value = "store:at('k'):get 'total'", rows = '"k"        "total"  7',
    add = "peer(at):add('k', amount)",
    script = service [[
      sharded = true, keys = { add = 1 },
      write = { add = function(ctx, _, amount)
        calls = calls + 1
        local total = (ctx.store:get "total" or 0) + amount
        ctx.store:put("total", total) -- HERE
      end }]],
  },
  {
    name = "a service's timer", value = "store:get 'total'", rows = '"total"  7',
    script = service [[
      timers = { tick = 0.1 },
      write = { add = function(ctx, amount) ctx.store:put("due", amount) calls = calls + 1 end },
      private = { tick = function(ctx)
        if ctx.store:get "due" then
          local total = (ctx.store:get "total" or 0) + ctx.store:get "due"
          ctx.store:put("total", total) -- HERE
          ctx.store:delete "due"
        end
      end }]],
  },
  {
    name = "a service's protocol", value = "store:get 'total'", rows = '"total"  7', has_port = true,
    add = 'local t = tcp(at:match "[^:]+" .. ":" .. port) t:send(amount .. "\\n") assert(t:line()) t:close()',
    script = service [[
      settings = { port = 7100 },
      private = { add = function(ctx, amount)
        local total = (ctx.store:get "total" or 0) + amount
        ctx.store:put("total", total) -- HERE
        return total
      end },
      protocol = { port = "port", decoder = "line", request = function(client, line)
        calls = calls + 1
        client:call("add", { tonumber(line) }, tostring)
      end }]],
  },
  {
    name = "a custom kv command", value = "tonumber(db:get 'total' or 0)", rows = '"total"  "7"', is_kv = true,
    add = "redis(at):call('ADD', 'total', amount)",
    variables = "calls, command, db, kv, node, rows, sessions, store",
    views = {
      [[command("HSET", "h", "f", "v"), command("RPUSH", "l", "b", "a"), command("SADD", "s", "b", "a")]],
      [[command("ZADD", "z", 2, "a", 1, "b"), command("XADD", "x", "1-1", "f", "v"), command("EXPIRE", "l", 999)]],
      "rows()",
    },
    last_view = [[
KEY      VALUE
"h"      { f = "v" }
"l"      { "b", "a" }
"s"      { "a", "b" }
"total"  "7"
"x"      { { "1-1", { "f", "v" } } }
"z"      { a = 2.0, b = 1.0 }]],
    script = [[
      local calls = 0
      require("lunode.kv").command("ADD", { arity = 3, flags = { "write" }, keys = { 1, 1, 1 },
        run = function(ctx, key, amount)
          local total = tonumber(ctx:call("GET", key) or 0) + tonumber(amount)
          ctx:call("SET", key, total) -- HERE
          calls = calls + 1
          return total
        end,
      })]],
  },
}

local SERVICE_VARIABLES = "acl, calls, failures, member, metrics, rows, sessions, status, store, sums"

-- Feeds inputs through a pipe, and returns what each has printed, by its text. Errors count as output.
local function converse(dir, words, inputs)
  local lines = {}
  for i, input in ipairs(inputs) do
    lines[i] = ('print "====="\n%s\n'):format(input)
  end
  words.cwd, words.stdin, words.wrapper = dir, table.concat(lines), { "sh", "-c", 'exec "$@" 2>&1', "sh" }
  words.env = { LUNODE_TEST_TIMES = dir .. "/times" }
  local _, out = lunode.run(words)
  local answers = {}
  for text in (out .. "=====\n"):gsub("^.-=====\n", "", 1):gmatch "(.-)=====\n" do
    answers[#answers + 1] = text:gsub("\n$", "")
    answers[inputs[#answers]] = answers[#answers]
  end
  assert.equal(#inputs, #answers, out)
  return answers
end

local function write_program(kind)
  local dir = tmp.dir()
  tmp.write(dir .. "/sums.lua", kind.script)
  tmp.write(dir .. "/kv_spec.lua", KV_SPEC)
  return dir
end

local function simulated(kind)
  if kind.is_kv then
    return { "test", "--seed", "1", "kv_spec.lua", "--repl" }
  end
  return { "repl", "--sim", "sums.lua", "--members", tostring(kind.members or 1) }
end

local function define_add(kind, at, port)
  return ("at, port = %q, %d function add(amount) %s end"):format(at, port, kind.add or "peer(at):add(amount)")
end

local function views_of(kind)
  return { kind.value, "rows()", ("rows %q"):format(kind.prefix or "tot"), 'rows "u"', table.unpack(kind.views or {}) }
end

local function ask_real_member(kind, dir)
  local port, own_port = ports.free(), ports.free()
  local words = kind.is_kv and { "kv", "--load", "sums.lua" } or { "run", "sums.lua" }
  words.cwd, words.env = dir, { LUNODE_DATA = "data", LUNODE_LISTEN = "127.0.0.1:" .. port }
  if kind.has_port then
    table.insert(words, "--port=" .. own_port)
  elseif kind.script:find "self:replicate" then
    words.env.LUNODE_ID, words.env.LUNODE_CLUSTER_LISTEN = "n1", "127.0.0.1:" .. own_port
    words.env.LUNODE_CLUSTER_INIT = "n1=127.0.0.1:" .. own_port
  end
  local member = lunode.start(words)
  wait.till(function()
    assert(member:is_alive(), member:stderr())
    return lunode.run { "attach", "data", "-e", "1", cwd = dir } == 0
  end)
  local function await(total)
    return ("repeat task.sleep(0.01) until %s == %d"):format(kind.value, total)
  end
  return converse(dir, { "attach", "data" }, {
    define_add(kind, "127.0.0.1:" .. port, own_port), "repeat task.sleep(0.01) until pcall(add, 3)", await(3), "add(4)",
    await(7), table.unpack(views_of(kind)),
  })
end

describe("the simulator's prompt on a service in a spec", function()
  local function ask(script, limits, inputs)
    local dir = tmp.dir()
    process.run { "mkdir", dir .. "/src" }
    tmp.write(dir .. "/src/sums.lua", script)
    tmp.write(dir .. "/a_spec.lua", ([[sim_it("a", function(world)
      require("lunode.service").simulate(world, "src/sums.lua", 1, { limits = %s })
      world:node("client", function()
        require("lunode.task").spawn(function()
          assert.equal(0, (require("lunode.service").connect { "n1:7000" }:add(3)))
        end)
      end)
      world:run(2)
    end)]]):format(limits))
    return converse(dir, { "test", "--seed", "1", "a_spec.lua", "--repl" }, inputs), dir
  end

  it("sees its top level, its helpers and its coroutines, and nothing of busted", function()
    local a = ask(service [[
      write = { add = function(ctx, amount)
        local function double(n)
          return 2 * n
        end
        calls = coroutine.wrap(function(step)
          return calls + step
        end)(1)
        ctx.store:put("total", double(amount))
        return 1
      end }]], "nil", {
      "n1", "why()", [[changed "n1.store:get 'total'"]], 'changed "n1.calls"', 'back "src/sums.lua:8"',
      'back "sums.lua:1"', 'run("sums.lua:11", "ctx.store:get \'total\' == 6")',
      'step() enter "client" back "sums.lua:11"',
      'enter() back("sums.lua:11", "amount == 5")', 'back "sums.lua:99"', 'back "other.lua:1"',
      [[run() changed "n1.rows 'tot'"]],
    })
    assert.equal("node n1: " .. SERVICE_VARIABLES, a.n1)
    assert.matches("runs sums.lua:5%-11\n", a["why()"])
    assert.not_matches("luassert", a["why()"])
    assert.matches("n1 at sums.lua:10: ctx.store:put.*\n  or in its call, at sums.lua:5: return 2 %* n\n", a[3])
    assert.matches("n1 at sums.lua:%d: .*after:  1$", a[4])
    assert.matches("n1 at sums.lua:8: return calls %+ step\n  step = 1$", a[5])
    assert.matches("n1 at sums.lua:1: local calls = 0$", a[6])
    assert.matches("n1 at sums.lua:11: return 1\n  amount = 3$", a[7])
    assert.matches("\nclient does not run sums.lua:11 before this event; it runs on n1", a[8])
    assert.equal("the condition is false at every pass of sums.lua:11 before this event", a[9])
    assert.matches("^no node runs sums.lua:99 before this event; the nearest line that runs is %d+$", a[10])
    assert.matches("^the prompt sees no line of other.lua [^\n]*: a_spec.lua, sums.lua$", a[11])
    assert.matches('n1 at sums.lua:10: .*\nbefore: {}\nafter:  { { key = "total", value = 6 } }$', a[12])
  end)

  it("leaves an operation its time slices and its limit, and a saved session its coverage", function()
    local a, dir = ask(service [[
      write = { add = function(_, amount)
        while amount > 0 do
          amount = amount + 1
        end
      end }]], "{ instructions = 2100000 }", { "why()", 'back "sums.lua:5"', 'save "saved_spec.lua"' })
    assert.matches("runs sums.lua:4%-5\n.*ELIMIT", a[1])
    assert.matches("only the first 10000 passes.*n1 at sums.lua:5: [^\n]*\n  amount = %d+\n  this event may", a[2])
    local code, out = lunode.run { "test", "--coverage", "saved_spec.lua", cwd = dir }
    assert.equal(0, code, out)
    assert.matches("SF:src/sums.lua\n.*DA:5,[1-9]", tmp.read(dir .. "/lcov.info"))
  end)
end)

describe("the simulator's prompt", function()
  it("blames no handler for a value that kv's own command has written again", function()
    local dir = write_program(KINDS[#KINDS])
    tmp.write(dir .. "/kv_spec.lua", (KV_SPEC:gsub(', "n2" }', " }"):gsub("id = id, (.-)cluster = .-} }", "%1}")))
    local a = converse(dir, simulated { is_kv = true }, {
      [[go(0.1) enter "n1" command("ADD", "k", 1) run(0.1) command("SET", "k", 2) run(0.1) command("SET", "k", 1)]],
      [[changed "db:get 'k'"]], [[changed "db:get 'k'" changed "db:get 'k'"]],
    })
    assert.matches('\nthe prompt has seen no line of a script write this value\nbefore: "2"', a[2])
    assert.matches('sums.lua:5: [^\n]* HERE\n.*before: nil\nafter:  "1"$', a[3])
  end)

  for _, kind in ipairs(tier.sample(KINDS, "a machine with a table", "a service's operation", "a custom kv command")) do
    it("looks as `lunode attach` does, moves and branches on " .. kind.name, function()
      local line = select(2, kind.script:match "^(.*)%-%- HERE":gsub("\n", "")) + 1
      local place, dir, views = ("sums.lua:%d"):format(line), write_program(kind), views_of(kind)
      local at_line = ("n%%d at [./]*%s: [^\n]* HERE\n"):format(place)
      local inputs = {
        define_add(kind, "n1", 7100) .. ' go(1) add(3) run(0.15) add(4) run(0.15) enter "n1"', table.unpack(views),
      }
      local expected = {
        { "n1", "^node n1: " .. (kind.variables or SERVICE_VARIABLES) .. "$" },
        { "tasks()", "task" },
        { "connections()", "^FD +LOCAL +PEER" },
        { "messages()", "^SENT +STATE" },
        { "nodes()", "\nn1 [^\n]* up " },
        { "faults()", "^ID  TIME  FAULT$" },
        { 'trace "n1"', " matching records$" },
        { ("changed %q"):format(kind.value), at_line .. ".*before: 3\nafter:  7$" },
        { "back() return " .. kind.value, "\n3$" },
        { ("run(%q, 1) step() return %s"):format(kind.value .. " == 7", kind.value), "\n7$" },
        { ("enter() back(%q, 'total == 3')"):format(place), at_line .. ".*  total = 3" },
        { ("run %q"):format(place), at_line .. ".*  total = [37]" },
        { "why(1)", "runs [./]*sums.lua:%d" },
        { 'run(0.3) enter "n1" crash "n1" return ' .. kind.value, "n1 is down at this event$" },
        { 'restart "n1" partition { isolate = "n1" } heal() run(2.5) return ' .. kind.value, "\n7$" },
        { "reset() go(0.5) return #n1.rows()", "\n0$" },
      }
      for _, pair in ipairs(expected) do
        table.insert(inputs, pair[1])
      end
      local answers, real = converse(dir, simulated(kind), inputs), ask_real_member(kind, dir)
      for _, view in ipairs(views) do
        assert.equal(real[view], answers[view], view)
        assert.not_matches("not defined", answers[view])
      end
      assert.equal("7", answers[kind.value])
      assert.equal(kind.rows, answers[views[3]]:match "\n(.*)")
      assert.equal(kind.last_view or answers[views[3]], answers["rows()"])
      assert.equal("KEY  VALUE", answers['rows "u"'])
      for _, pair in ipairs(expected) do
        assert.matches(pair[2], answers[pair[1]])
      end
    end)
  end
end)
