-- A function that registers, declares, opens or answers something is tried twice. A new function of the reference
-- fails here until it is tried, or is listed with the reason why a repetition loses nothing.

local reference = require "spec.input.reference"
local scripts = require "spec.input.scripts"
local tmp = require "lunode.test.tmp"

local SILENT, IN_USE, LOCKED, TWICE = "^$", "^raised.*in use", "^raised.*ELOCKED", "^raised.*called twice"

-- The first call must succeed.
local function twice(call)
  return ("local function f() return %s end local ok, first, err = pcall(f) if not ok or not first and err then "
    .. "error 'the first call failed' end local r, e, c = f() return r, e and ('%%s %%s'):format(e, c)"):format(call)
end

-- Each of two functions `f` must be called.
local function both(call, trigger)
  return ("local n = {} for i = 1, 2 do local function f() n[i] = true end %s end %s assert(n[1] and n[2])")
    :format(call, trigger)
end

local function define(fields)
  return ('@service.define { name = "s", read = { k = nothing }, %s }'):format(fields)
end

local function indexes(fields)
  return define(('tables = { t = { fields = { a = "string", b = "string" }, %s } }'):format(fields))
end

local function completed(method)
  return 'local op = $:invoke("p", "read", "k") ' .. twice("$:" .. method .. "(op)"), "^raised.*each operation once"
end

local TILL_BOTH = "repeat task.sleep(0.001) until n[1] and n[2]"

-- { function, statement, pattern of what it says }. `$` is the object, and `@name` a module.
local TRIED = {
  { "tcp_server.listen", "return @tcp_server.listen(host, port, {})", IN_USE },
  { "task.listen", "return task.listen(host, port, {}, nothing)", IN_USE },
  { "rpc.serve", "return rpc.serve(address, {})", IN_USE },
  { "rpc.serve", twice 'rpc.serve("unix:rpc.sock", {})', "^raised.*EADDRINUSE" },
  { "repl.listen", twice '@repl.listen "console.sock"', "^raised.*EADDRINUSE" },
  { "metrics.listen", "return @metrics.listen(address)", IN_USE },
  { "udp.bind", "return @udp.bind(host, select(2, objects.udp_socket:sock()), { on_message = nothing })", IN_USE },
  { "http.listen", "return http.listen(address, {})", IN_USE },
  { "http.listen", 'http.listen(host .. ":0", { ["GET /:id/a/:id"] = nothing })', "parameter id twice" },
  { "http.listen", 'http.listen(host .. ":0", { ["GET /:_/a/:_"] = nothing })', SILENT },
  { "http.listen", 'http.listen(host .. ":0", { ["GET /:a"] = nothing, ["GET /:b"] = print }) '
    .. 'assert(@json.encode(logger.recent()):find "match the same requests")', SILENT },
  { "http.get", 'local s = http.listen(host .. ":0", { ["GET /"] = function(r) return r.headers.x end }) '
    .. 'assert(http.get("http://" .. s:address(), { headers = { X = "1", x = "2" } }).body == "1, 2")', SILENT },
  { "log.open", 'return select(3, @log.open "./log/") == "ELOCKED" or error "opened"', SILENT },
  { "store.open", twice '@store.open "store"', LOCKED },
  { "replica.open", twice '@replica.open { dir = "r", sync = "no", apply = nothing, on_failure = error }', LOCKED },
  { "replica:recover", 'local r = @replica.open { dir = "r2", sync = "no", apply = nothing, on_failure = error } '
    .. "r:recover() local n = #loop.handles() assert(r:recover() == 0 and #loop.handles() == n)", SILENT },
  { "raft.driver.open", twice('require("lunode.raft.driver").open { id = "a", cluster = "c", dir = "d", '
    .. 'listen = host .. ":0", members = { a = address }, machine = { apply = nothing, attach = tostring } }'),
    LOCKED },
  { "raft.driver:begin", "repeat task.sleep(0.001) until $.core "
    .. "local core = $.core $:begin() assert($.core == core)", SILENT },
  { "kv.command", twice '@kv.command("A", { arity = 1, run = nothing })', "^raised.*already exists" },
  { "kv.command", '@kv.command("a", { arity = 1, run = nothing })', "^raised.*already exists" },
  { "kv.start", twice '@kv.start { dir = "kv", port = 0 }', LOCKED },
  { "service.start", twice '@service.start("service.lua", { dir = "s", listen = host .. ":0" })', LOCKED },
  { "service.define", define "write = { k = nothing }", "^raised.*in both" },
  { "service.define", define "private = { k = nothing }", "^raised.*in both" },
  { "service.define", indexes 'unique = { "a" }, index = { "a" }', "^raised.*another index" },
  { "service.define", indexes 'unique = { "a", a = { "b", "a" } }', "^tables.t.unique: two indexes" },
  { "service.define", indexes 'index = { "a", a = "b" }', "^tables.t.index: two indexes" },
  { "service.define", indexes 'unique = { "a", "a", a = { "a" } }', SILENT },
  { "service.table:insert", twice '$:insert { id = "k" }', "^raised.*already taken" },
  { "metrics.counter", 'assert(@metrics.counter "c" == @metrics.counter "c_total")', SILENT },
  { "metrics.gauge", '@metrics.gauge "c_total"', "^raised.*already a counter" },
  { "metrics.gauge", twice '@metrics.gauge("g", "", function() return 1 end)', SILENT },
  { "metrics.gauge", '@metrics.gauge "g"', "^metrics.gauge: .*no longer called" },
  { "metrics.histogram", twice '@metrics.histogram("h", "", { 1, math.huge }) and @metrics.histogram "h"', SILENT },
  { "metrics.histogram", '@metrics.histogram("h", "", { 1, 2 })', "keeps its first bounds" },
  { "metrics.collect", both("@metrics.collect(f)", "@metrics.text()"), SILENT },
  { "loop.before_sleep", both("loop.before_sleep(f)", TILL_BOTH), SILENT },
  { "loop.signal", both('loop.signal("WINCH", f)', '@process.run { "sh", "-c", "kill -WINCH " .. loop.process().pid } '
    .. TILL_BOTH), SILENT },
  { "log_handle:sync", both("$:sync(f)", TILL_BOTH), SILENT },
  { "store_handle:flush", both("$:flush(f)", TILL_BOTH), SILENT },
  { "redis.client:subscribe", '$:subscribe("a", nothing) $:subscribe("a", nothing)', SILENT },
  { "redis.client:subscribe", '$:subscribe("a", print)', "handler is replaced" },
  { "redis.client:psubscribe", '$:psubscribe("a", nothing) $:psubscribe("a", print)', "handler is replaced" },
  { "task.event:resolve", "local e = task.event() assert(e:resolve(1) and not e:resolve(2) and e:wait() == 1)",
    SILENT },
  { "node.self:listen", twice "$:listen {}", TWICE },
  { "node.self:serve", "$:serve {}", "^raised.*together with listen" },
  { "node.self:bind", twice "$:bind { on_message = nothing }", TWICE },
  { "node.peers:serve", twice "$:serve {}", TWICE },
  { "node.peers:listen", twice "$:listen {}", TWICE },
  { "sim.world:node", twice '$:node("n", function() end)', "^raised.*already exists" },
  { "sim.world:hold", twice '$:hold("k", "n")', "^raised.*already held" },
  { "sim.world:always", both('$:always("a", f)', "$:run(1)"), SILENT },
  { "sim.world:sometimes", both('$:sometimes("a", f)', "$:run(1)"), SILENT },
  { "sim.world:workload", '$:workload({ "k:1", "k:1" }, "register")', "^raised.*listed twice" },
  { "sim.world:cluster", twice '$:cluster("node.lua", 1)', "^raised.*already exists" },
  { "service.simulate", "local w = sim.new() " .. twice '@service.simulate(w, "service.lua")', "already exists" },
  { "etcd.simulate", twice '@etcd.simulate(world, "e")', "^raised.*already exists" },
  { "sim.etcd.new", 'require("lunode.sim.etcd").new(world, "e")', "^raised.*already exists" },
  { "sim.history:ok", completed "ok" },
  { "sim.history:fail", completed "fail" },
  { "sim.history:unknown", completed "unknown" },
  { "sim.history:invoke", twice '$:invoke("q", "read", "k")', "^raised.*q" },
  { "socket.tcp:connect", "local s = @socket.tcp() " .. twice "s:connect(host, port)", "already connected" },
}

it("a repetition works, or is reported", function()
  local cases = {}
  for i, case in ipairs(TRIED) do
    local owner = case[1]:match "^(.*)[.:]"
    cases[i] = { owner, case[2]:gsub("%$", ("objects[%q]"):format(owner)):gsub("@([%w_]+)",
      'require("lunode." .. "%1")'), case[3] }
  end
  scripts.check(cases)
end)

it("each function is tried, or has one reason why not", function()
  local listed, wrong = { ["node.self:replicate"] = true }, {} -- tried below, because it needs a cluster
  for _, case in ipairs(TRIED) do
    listed[case[1]] = true
  end
  for owner, names in tmp.read "spec/input/repeatable.txt":gmatch "\n(%S+[.:]) ([^\n]*)" do
    for name in names:gmatch "%S+" do
      assert.is_nil(listed[owner .. name], owner .. name)
      listed[owner .. name] = true
    end
  end
  for _, fn in ipairs(reference.functions) do
    wrong[#wrong + 1] = not listed[fn.id] and fn.id or nil
    listed[fn.id] = nil
  end
  assert(not wrong[1], "add to TRIED or to repeatable.txt: " .. table.concat(wrong, " "))
  assert.same({}, listed)
end)

sim_it("a second state machine is refused", { seeds = { 1 } }, function(world)
  world:cluster(tmp.write(tmp.dir() .. "/n.lua", [[return require("lunode.node").define { name = "n",
    start = function(self)
      local machine = { apply = type, snapshot = function() return "" end, restore = type }
      self:replicate(machine)
      print(pcall(self.replicate, self, machine))
    end }]]), 3)
  world:run(1)
  assert.matches("replicate was called twice", world:get("n1"):output())
end)

local COLLECT = [[local function collect(name, value)
  require("lunode.metrics").collect(function(writer) writer:put(name, "gauge", "", value) end)
end ]]

sim_it("a reload neither doubles nor drops a collected metric", { seeds = { 1 } }, function(world)
  local function script(body)
    return tmp.write(tmp.dir() .. "/n.lua",
      COLLECT .. ('return require("lunode.node").define { name = "n", start = function() %s end }'):format(body))
  end
  local cluster = world:cluster(script 'collect("jobs", 1) collect("once", 7)', 1)
  world:run(1)
  cluster:reload(script 'collect("jobs", 10) collect("jobs", 20)')
  world:run(5)
  for _ = 1, 2 do
    local values = world:get("n1"):require("lunode.metrics").values()
    assert.same({ 30, 7 }, { values.jobs.value, values.once.value })
  end
end)

it("a service collects a metric once after a reload, which starts `serve` twice", function()
  local lunode, wait, dir = require "spec.support.lunode", require "lunode.test.wait", tmp.dir()
  local function write(n)
    tmp.write(dir .. "/s.lua", COLLECT .. ([[collect("top", N)
      return require("lunode.service").define { name = "s", read = { k = print }, serve = function()
        collect("jobs", N)
        require("lunode.loop").timer(0, function()
          local values = require("lunode.metrics").values()
          require("lunode.logger").info("values %d %d.", values.top.value, values.jobs.value)
        end, 0.05)
      end }]]):gsub("N", n))
  end
  write(1)
  local process = lunode.start { "run", "s.lua", "--listen=127.0.0.1:0", "--data", "d", cwd = dir }
  wait.till(function() return process:stderr():find "values 1 1%." end, 60)
  write(10)
  assert.equal(0, (lunode.run { "reload", dir .. "/d" }))
  wait.till(function() return process:stderr():find "values 10 10%." end, 60)
end)
