-- Input is used or reported: each function of the reference meets an unknown key and an extra argument, and each
-- object a stray assignment. A new function fails here until it reports them, or is listed with the reason why not.
-- spec/cli/repeated_options_spec.lua does the same for the options of nodes.

local call = require "spec.input.call"
local reference = require "spec.input.reference"
local scripts = require "spec.input.scripts"
local wait = require "lunode.test.wait"

local check, set = scripts.check, reference.set

-- Fields without which a table is refused before its unknown key is seen.
local REQUIRED = {
  ["etcd.connect"] = "endpoints = { url },",
  ["kv.start"] = 'dir = "kv", port = 0,',
  ["kv.command"] = "arity = 1, run = nothing,",
  ["process.start"] = '"true",', ["process.run"] = '"true",',
  ["raft.driver.open"] = 'id = "a", cluster = "c", dir = "d", listen = "127.0.0.1:0",',
  ["raft.driver:change"] = 'kind = "remove", id = "n9",',
  ["service.define"] = 'name = "s", read = { k = nothing },',
  ["service.start"] = 'dir = "s", listen = "127.0.0.1:0",',
  ["sim.world:fault"] = 'kind = "reset",',
}

local OPTIONS = set "callbacks change command definition given limits machine match options opts tls txn view"

-- Objects, functions, and a description for COMMAND DOCS.
local NO_OPTIONS = set "world nodes groups from to machine deprecated"

-- These pass their nested tables to tcp_client.connect, which checks them at the first connection.
local CONNECT_LATER = set "service.connect service.shards rpc.peer http.client http.websocket etcd.connect socket.tcp"

-- Nested tables that need more than the unknown key, by "FUNCTION FIELD". false: it is refused as a whole.
local NESTED = {
  ["service.define arguments"] = '{ k = { { type = "string", zzz = 1 } } }',
  ["service.define timers"] = false,
  ["service.start tls"] = '{ zzz = 1 }, dir = "tls"', ["service.start cluster"] = "{ zzz = 1 }",
  ["kv.start cluster"] = '{ zzz = 1 }, id = "a"', ["decoder_object:set decoder"] = false,
  ["etcd.client:txn compare"] = '{ { key = "k", absent = true, zzz = 1 } }',
}

local function nested(fn, field)
  local kind, source = field.type, NESTED[fn.id .. " " .. field.name]
  if source ~= nil or CONNECT_LATER[fn.id] or NO_OPTIONS[field.name] or kind:find "fun%(" then
    return source
  end
  local form = kind:find "%[%]$" and "{ %s }" or kind:find "^table<" and "{ k = %s }" or "%s"
  return (kind:find "{" or reference.fields_of(kind)[1]) and form:format "{ zzz = 1 }"
end

it("an unknown key is reported, also in a nested table", function()
  local cases = {}
  for _, fn in ipairs(reference.functions) do
    for _, param in ipairs(fn.params) do
      local function add(fields)
        local source = call(fn, param, ("{ %s %s }"):format(REQUIRED[fn.id] or "", fields))
        cases[#cases + 1] = { fn.owner, ("local result, err = %s return result, err"):format(source), "zzz" }
      end
      if OPTIONS[param.name] and param.name ~= "machine" then -- spec/node/forwarding_spec.lua has that
        add "zzz = nothing"
        for _, field in ipairs(reference.fields_of(param.type)) do
          if nested(fn, field) then
            add(field.name .. " = " .. nested(fn, field))
          end
        end
      end
    end
  end
  assert.is_true(#cases > 100)
  check(cases)
end)

-- A function's last parameter says what one more argument would have meant. After these it is no further payload: it
-- belongs into a table or a callback, or it would be a second value for one setting.
local FINAL = set [[… addresses b bounds callback capacity condition context count dir drift enabled event fn
  frees handler handlers help high indent index is_wanted j keep kind labels limit mark max max_bytes mode n nocase
  offset on_end permits port position prefix probability protocol read ready reason seconds seed signal signature since
  skew suffix sync term time to vote wait what block]]

-- These change nothing, and their result shows what they have used.
local QUERIES = set [[base64 json msgpack resp http decoder kv.numbers page sim.random get exists hex from_hex
  base64url from_base64url random_bytes token keypair verify_password escape is_service is_interrupt of options_of at
  as stream require room encode scan scan_prefix trace sim.html load_tls]]

-- These end in a table of options and run for each request, which a check would slow.
local HOT = set [[node.peers:call node.peers:all node.peers:quorum rpc.connection:call rpc.connection:open rpc.peer:call
  rpc.peer:open service.context:effect service.context:send service.node:call service.client:call]]

-- These take a diagnosis, for which `f(result, err, code)` is usual, or act on one thing in a visible way.
local HARMLESS = set [[loop.report logger.traceback raft.driver:fail sim.history:ok sim.history:fail
  sim.history:unknown sim.node:signal sim.etcd:end_lease repl.prompt:eval test.golden test.prompt kv.ctx:notify]]

-- These would lose data, a limit or a callback, although their last parameter, if they have one, does not show it.
local SENDERS = set [[conn:close conn:shutdown task.stream:close task.stream:shutdown rpc.stream:finish
  log_handle:append udp_socket:send task.channel:send http.websocket:send service.store:put node.store:sync
  service.context:keys loop.defer loop.before_sleep loop.signal loop.run wall_clock.at process.start process.run
  process.program:read http.request:body http.request:form http.request:json http.request:chunks http.response:read
  http.response:chunks http.request http.get http.client:request http.client:get http.client:post sim.world:heal
  task.semaphore:release task.channel:close service.member:stop http.listen http.client http.websocket decoder.new]]

-- These also look past a nil.
local PAST_NIL = set [[task.stream:write task.stream:send task.channel:try_send node.peers:write node.store:put
  node.store:delete crypto.sha256 crypto.hmac crypto.sign rpc.context:send rpc.peer:notify rpc.connection:notify
  rpc.stream:send service.table:insert service.table:put service.table:delete service.context:after kv.db:delete
  kv.db:set redis.client:pipeline]]

local WAITERS = set [[task.stream:read task.stream:read_exactly task.stream:read_until task.stream:read_line
  task.stream:receive task.channel:values process.program:wait process.program:chunks rpc.stream:receive
  rpc.stream:result rpc.stream:chunks rpc.context:receive rpc.context:chunks http.websocket:receive
  http.websocket:messages http.websocket:drain service.watch:next socket.tcp:connect]]

it("an extra argument is reported once, wherever it could be data", function()
  local cases = {}
  for _, fn in ipairs(reference.functions) do
    local last = fn.params[#fn.params]
    if last and not (FINAL[last.name] or QUERIES[fn.owner] or QUERIES[fn.name] or HARMLESS[fn.id] or HOT[fn.id])
      or SENDERS[fn.id] then
      for _, extra in ipairs { '"x"', PAST_NIL[fn.id] and 'nil, "x"' } do
        cases[#cases + 1] = { fn.owner, ("for _ = 1, 2 do pcall(function() %s end) end"):format(call(fn, nil, extra)),
          "^%S+" .. fn.name .. ": an extra argument is ignored[^\n]*\n$" }
      end
    end
  end
  assert.is_true(#cases > 30)
  check(cases)
end)

it("a timeout or a last chunk is reported by a function that takes none", function()
  local cases = {
    { "http", 'objects["http.request"]:read(5)', "^request:read: an extra argument" },
    { "rpc", 'rpc.serve("127.0.0.1:0", {}):close(5)', "^server:close: an extra argument" },
    { "rpc", 'local o = objects["rpc.peer"]:open "k" o:close "x"', "^stream:close: an extra argument" },
  }
  for _, fn in ipairs(reference.functions) do
    if WAITERS[fn.id] then -- the object is opened outside of the timeout
      local source = ('assert(objects["%s"]) task.with_timeout(0.01, function() %s end)'):format(fn.owner,
        call(fn, nil, "5"))
      cases[#cases + 1] = { fn.owner, source, "^%S+" .. fn.name .. ": it takes no timeout" }
    end
  end
  assert.equal(3 + #reference.values(WAITERS), #cases)
  check(cases)
end)

it("a callback that is no function is refused at the call", function()
  local cases = {}
  for i, source in ipairs {
    '$:propose("k", 5)', "$:read(5)", '$:change({ kind = "remove", id = "k" }, 5)', '$:transfer("k", 5)',
    'objects["redis.client"]:send("GET", "k")', 'require("lunode.metrics").collect {}',
    'require("lunode.repl").start({}, {})',
  } do
    cases[i] = { "raft", source:gsub("%$", 'objects["raft.driver"]'), "^raised %S*user.lua:%d+: .*expected a function" }
  end
  cases[#cases + 1] = { "node.self", 'require("lunode.metrics").collect {}', cases[1][3] }
  check(cases)
end)

-- By the function that takes an object's options.
local OBJECTS = {
  ["etcd.connect"] = "etcd.client", ["http.client"] = "http.client", ["http.listen"] = "http.server",
  ["redis.connect"] = "redis.client", ["rpc.peer"] = "rpc.peer", ["rpc.serve"] = "rpc.server",
  ["service.connect"] = "service.client", ["tcp_client.connect"] = "conn", ["tcp_server.listen"] = "server",
  ["store.open"] = "store_handle", ["decoder.new"] = "decoder_object", ["node.peers:listen"] = "node.peers",
  ["node.peers:quorum"] = "node.peers",
}

-- Types on which only some options are reported: the others are fields, or likely names of a script's own fields.
local SOME_OPTIONS = {
  ["task.stream"] = "read_timeout idle_timeout max_line", ["socket.tcp"] = "tls timeout", ["etcd.lease"] = "ttl",
  ["http.websocket"] = "max_message max_queue ping_interval", ["rpc.connection"] = "timeout max_message",
  ["service.shards"] = "timeout password tls user", ["kv.node"] = "requirepass sync", ["etcd.watch"] = "on_events",
  ["service.member"] = "requirepass settings", ["raft.driver"] = "on_role secret", ["replica"] = "cache",
  ["process.program"] = "timeout input", ["repl.console"] = "seconds", ["service.watch"] = "after",
  ["sim.cluster"] = "settings", ["sim.workload"] = "clients", ["sim.node"] = "drift", ["sim.fault"] = "duration",
  ["sim.world"] = "latency bandwidth keep compare", ["http.request"] = "status body",
}

it("an assignment of an option or of a row is reported", function()
  local cases = {}
  for owner, names in pairs(SOME_OPTIONS) do
    local assign = 'local o, k = objects["' .. owner .. '"], "%s" o[k] = 1 assert(o[k] == 1) o[k] = nil'
    cases[#cases + 1] = { owner, assign:format "authenticated", "^$" }
    for name in names:gmatch "%S+" do
      cases[#cases + 1] = { owner, assign:format(name), "^[^\n]*does not set the %S+ '?" .. name .. "[^\n]*\n$" }
    end
  end
  for _, fn in ipairs(reference.functions) do
    local owner = OBJECTS[fn.id]
    for _, field in ipairs(owner and reference.fields_of(fn.params[#fn.params].type) or {}) do
      cases[#cases + 1] = { owner, ('objects["%s"].%s = 1'):format(owner, field.name), "." }
    end
    if fn.name == "delete" and fn.owner ~= "etcd.client" then
      cases[#cases + 1] = { fn.owner, ('objects["%s"].row = 1'):format(fn.owner), "^raised" }
    end
  end
  assert.is_true(#cases > 100)
  check(cases)
end)

-- Types that accept any field, as a Lua table does, by the reason why that is not reported.
local PLAIN_TABLES = {
  ["it has no options or rows"] = [[task task.event task.semaphore task.channel metrics.metric metrics.writer
    page.history repl.prompt wall_clock.timer kv.save sim.random sim.net service.simulated_groups service.node
    rpc.context]],
  ["its fields are the script's"] = "node.self",
  ["its main options are fields, unseen by `__newindex`"] = "http.response rpc.stream sim.etcd sim.history",
}

it("each other type refuses an assignment, or is listed with the reason why not", function()
  local cases, is_covered = {}, set(table.concat(reference.values(PLAIN_TABLES), " ") .. " "
    .. table.concat(reference.values(OBJECTS), " "))
  for _, fn in ipairs(reference.functions) do
    if fn.is_method and not is_covered[fn.owner] and not SOME_OPTIONS[fn.owner] then
      is_covered[fn.owner] = true
      cases[#cases + 1] = { fn.owner, ('(objects["%s"] or {}).timeout = 1'):format(fn.owner),
        (fn.owner == "service.context" or fn.owner == "kv.ctx") and "^ctx: the field 'timeout' is lost" or "^raised" }
    end
  end
  assert.is_true(#cases >= 10)
  check(cases)
end)

it("input that would go unused in its combination is reported, and correct input is not", function()
  local connect = 'require("lunode.tcp_client").connect(host, port, { %s })'
  check {
    { "conn", connect:format 'decoder = "line", on_read = nothing', "^on_read: .*use on_message" },
    { "conn", connect:format "on_message = nothing", "^on_message: .*use on_read" },
    { "conn", connect:format 'decoder = "line", on_message = nothing', "^$" },
    { "conn", 'assert(objects.conn:write("a", nil))', "^$" },
    { "conn", "assert(objects.conn:write(table.pack()))", "^$" },
    { "conn", 'assert(objects.conn:write { kind = "ping" })', "^conn:write: a table that is no list" },
    { "conn", 'for _ = 1, 500 do assert(objects.conn:write(("a"):gsub("a", "b"))) end', "^conn:write[^\n]*\n$" },
    { "conn", 'objects.conn:write("a", "b")', "^conn:write" },
    { "conn", 'objects.conn:write("a", nil, "b")', "^conn:write" },
    { "conn", "pcall(function() local _ <close> = " .. connect:format "" .. ' error "e" end)', "^$" },
    { "conn", connect:format "on_read = nothing, max_message = 9", "^max_message: .*without `decoder`" },
    { "conn", connect:format 'decoder = "resp", on_short_message = nothing', "without `names`" },
    { "conn", connect:format 'decoder = "line", max_line = 9', "^$" },
    { "task", "local s = task.semaphore(1) s:acquire() s:release(1)", "^$" },
    { "task", 'task.connect(host, port, { decoder = "line", max_line = 9 })', "^$" },
    { "http", 'http.client(url .. "?key=k")', "path and query are ignored" },
    { "http", 'http.client(url .. "/v1")', "path and query are ignored" },
    { "http", 'http.client(url .. "/")', "^$" },
    { "rpc", 'rpc.peer(address, { tls = { zzz = 1 } }):notify "k"', "^raised.*zzz" },
    { "http", "http.client(url, { tls = {} })", "nothing is encrypted" },
    { "http", 'http.client("https" .. url:sub(5), { tls = {} })', "^$" },
    { "etcd", 'objects["etcd.client"]:txn({ compare = { { key = "k", value = "v", absent = false } } }, nothing)',
      "^$" },
    { "rpc", 'load("(...).timeout = 1", debug.getinfo(rpc.peer, "S").source)(rpc.peer(address))', "^$" }, -- as lunode
    { "etcd", 'objects["etcd.client"]:txn({ compare = { { key = "k", value = "v", mod_revision = 1 } } }, nothing)',
      "'mod_revision' is ignored" },
    { "service", 'require("lunode." .. "service").define { name = "s", write = { w = print }, '
      .. 'timers = { w = { at = "01:00", zzz = 1 } } }', "^raised.*timers.w" },
    { "crypto", 'world:run_until(function() return require("lunode.crypto").hmac("k", "a", "b") end, 1)',
      "^crypto.hmac" }, -- after a tail call, the caller on the stack is lunode's
    { "socket", 'objects["socket.tcp"]:send("a", "b")', "^raised.*user.lua.*concatenate the strings" },
    { "socket", 'objects["socket.tcp"]:send("a", nil, "b")', "^raised.*user.lua.*concatenate the strings" },
    { "task", 'objects["task.channel"]:try_send("a", false)', "^channel:try_send" },
    { "task", 'local _, at = task.listen(host, 0, nil, function(s) s:write "\\1\\2" end):sock() '
      .. 'local s, sum = task.connect(host, at, { decoder = "msgpack" }), 0 '
      .. "for n in s.receive, s do sum = sum + n end assert(sum == 3)", "^$" },
    { "process", 'local o = require("lunode.process").start { "echo" } for _ in o.read, o do end', "^$" },
    { "process", 'for _ in require("lunode.process").start { "echo" }:chunks() do end', "^$" },
    { "logger", 'logger.info("got", 5)', "^logger.info: an extra argument" },
    { "rpc.peer", 'objects["rpc.peer"].data = 1 assert(objects["rpc.peer"].data == 1)', "^$" },
    { "service.context", "ctx.user = 1 assert(ctx.user == 1)", "^ctx: [^\n]*\n$" },
    { "kv.ctx", "ctx.user = 1 assert(ctx.user == 1)", "^ctx: [^\n]*ctx:call[^\n]*\n$" },
    { "sim", "local w = sim.new() w:run(1) w.latency = 1", "^sim.new: an assignment" },
    { "service.context", "ctx.store.k = nil", "^raised.*stores nothing" },
    { "crypto", 'for _ = 1, 110 do require("lunode.crypto").sha256("a", 1) end', "^crypto.sha256" },
    { "crypto", 'require("lunode.crypto").sha256("a", 1)', "^$" }, -- the stack is now rarely searched
    { "crypto", 'require("lunode.crypto").sha256("a", "b")', "^crypto.sha256" },
    { "crypto", 'for _ = 1, 110 do require("lunode.crypto").sha256("a", 2) end', "^crypto.sha256" },
    { "rpc.peer", 'assert(objects["rpc.peer"]:notify("k", { 1, x = 2 }))', "." },
    { "rpc.peer", 'objects["service.client"]:call("k", { 1, x = 2 })', "." },
    { "service.context", 'ctx:effect("k", { "id", nil }, { done = "paid" })', "^ctx:effect: paid .*table.pack" },
    { "service.context", 'ctx:send("k", { "id" }, { failed = "paid" })', "^ctx:send: paid .*table.pack" },
    { "service.context", 'ctx:effect("k", table.pack("id", nil), { done = "paid" })', "^$" },
    { "service.context", 'ctx:effect("k", { "id", "coupon" }, { done = "paid", failed = "k" })', "^$" },
    { "service.context", 'ctx:after(1, "k", { 1, x = 2 })', "the key 'x' is ignored" },
    { "service.node", 'node:call("k", { 1, x = 2 })', "the key 'x' is ignored" },
  }
end)

it("an option in the wrong table is reported", function()
  local service, txn = 'require("lunode." .. "service")', 'objects["etcd.client"]:txn({ %s }, nothing)'
  local command = 'require("lunode.kv").command("%s", { arity = 1, run = nothing, %s })'
  local cases = {
    { "etcd", txn:format 'compare = { key = "k", absent = true }', "^raised.*must be lists" },
    { "etcd", txn:format 'success = { { delete = "a" }, nil, { delete = "b" } }', "^raised.*must be lists" },
    { "etcd", txn:format 'compare = {}, success = table.pack { delete = "a" }', "^$" },
    { "etcd", txn:format 'success = { { delete = "a" }, label = "mine" }', "^$" },
    { "etcd", 'require("lunode.etcd").connect { endpoints = { url, password = "p" } }', "'password' of the list" },
    { "service", service .. ".connect { address, tls = true }", "'tls' of the list" },
    { "service", service .. ".connect(table.pack(address))", "^$" },
    { "service", service .. ".shards { a = { address, nil, address } }", "'3' .*ends at a nil" },
    { "service", service .. '.define { name = "s", read = { k = print }, tables = { t = { fields = { a = "string" }, '
      .. 'index = { i = { "a", unique = true } } } } }', "^tables.t.index.i: the key 'unique'" },
    { "kv", command:format("A", "flags = { admin = true }"), "'admin' of the list" },
    { "kv", command:format("B", "acl = { dangerous = true }"), "'dangerous' of the list" },
    { "kv.db", 'ctx.db:set("k", "v", nil, "NX")', "^db:set: an extra argument" },
    { "redis", 'objects["redis.client"]:pipeline { { "SET", "k", "v", ex = 1 } }', "'ex' of the list" },
    { "redis", 'objects["redis.client"]:pipeline { { "PING" }, nil, { "PING" } }', "ends at a nil" },
    { "rpc", 'rpc.serve("127.0.0.1:0", { k = nothing, tls = {} })', "'tls' is ignored among the methods" },
    { "rpc", 'rpc.serve("127.0.0.1:0", { tls = nothing })', "^$" },
    { "http", 'objects["http.client"]:post("/", "a", { body = "b" })', "`body` is ignored" },
    { "http", 'http.client(url, { timeout = 60 }):post("/", function(write) write("a", "b") end)', "^write: an extra" },
    { "http", 'http.client(url, { timeout = 60 }):post("/", function(write) write("a", nil, "b") end)', "^write: an" },
    { "node.self", "self:serve({}, { tls = {} })", "^self:serve: an extra argument" },
  }
  for _, owner in ipairs { "conn", "node.self", "service.node" } do
    local source = 'local server = require("lunode.tcp_server").listen("127.0.0.1", 0, {}, { tls = {} }) '
      .. 'require("lunode.tcp_client").connect("127.0.0.1", select(2, server:sock()), {}, { tls = true })'
    cases[#cases + 1] = { owner, source, "^tcp_server.listen: an extra.*tcp_client.connect: an extra" }
    for name in ("http.listen rpc.serve udp.bind file.read"):gmatch "%S+" do -- a node wraps these
      source = ('pcall(require("lunode.%s").%s, 1, 2, 3, {})'):format(name:match "(.*)%.(.*)")
      cases[#cases + 1] = { owner, source, "^" .. name .. ": an extra[^\n]*\n$" }
    end
    source = 'local o = require "lunode.loop" o.defer(nothing%s) o.timer(0, nothing, nil%s) '
      .. 'require("lunode.process").start({ "true" }%s)'
    cases[#cases + 1] = { owner, source:gsub("%%s", ", {}"), "^loop.defer: an.*loop.timer: an.*process.start: an" }
    cases[#cases + 1] = { owner, source:gsub("%%s", ""), "^$" }
  end
  check(cases)
end)

it("a shutdown hook that is assigned to `self` is reported", function()
  local _, process = scripts.run(scripts.with "node.self", { "function self:stop() end" })
  wait.till(function() return process:stderr():find "self.stop.*\n" end, 60)
  assert.matches("warn user.lua:%d+: self.stop: it is not called", process:stderr())
end)

it("a store that is replaced is reported once", function()
  local log_later = {
    ["node.self"] = 'require("lunode.loop").defer(function() logger.info "has returned" end)',
    ["service.context"] = 'ctx:after(0, "paid", { "id", "coupon", "has returned" })',
  }
  for _, case in ipairs {
    { "node.self", "self.store = {} self.store.k = 1", "user.lua:%d+: self.store: it was replaced" },
    { "node.self", 'require("lunode.loop").defer(function() self.store = {} end)',
      "user.lua: self.store: it was replaced" },
    { "service.context", "ctx.store = {} ctx.store.k = 1", "user.lua:%d+: ctx.store: it was replaced" },
    { "node.self", "self.store = self.store or {}" },
    { "service.context", "ctx.store = ctx.store or {}" },
  } do
    local _, process = scripts.run(scripts.with(case[1]), { case[2], log_later[case[1]] })
    wait.till(function() return process:stderr():find "has returned" end, 60)
    process:kill "TERM"
    assert.equal(0, process:wait(60))
    local log = process:stderr()
    assert.equal(case[3] and 1 or 0, select(2, log:gsub("it was replaced", "")), log)
    assert.matches(case[3] or "all were tried", log)
  end
end)

it("an argument after a nil reaches a scheduled call", function()
  local _, process = scripts.run(scripts.with "service.context", { 'ctx:after(0, "paid", { "id", [3] = "r" })' })
  wait.till(function() return process:stderr():find "paid: .*\n" end, 60)
  assert.matches("paid: r\n", process:stderr())
end)

sim_it("a simulated node shows the warning in its output", { seeds = { 1 } }, function(world)
  local node = world:node("a", function()
    require("lunode.tcp_client").connect("a", 1, {}):write("head", "body")
    require("lunode.loop").defer(print, "x")
    require("lunode.loop").run(5)
  end)
  world:run(1)
  for _, name in ipairs { "conn:write", "loop.defer", "loop.run" } do
    assert.matches("api_spec.lua:%d+: " .. name .. ": an extra argument", node:output "stderr")
  end
end)
