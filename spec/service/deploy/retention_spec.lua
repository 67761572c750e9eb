-- After a reload, nothing refers to the replaced version of a service, whichever connections stay open.

local kit = require "spec.service.kit"
local sorted = require "lunode.sorted"

-- Each function from `mark` has an upvalue of its own, so a failure names the function that is kept.
local BEFORE = [[
local http, loop, task = require "lunode.http", require "lunode.loop", require "lunode.task"
local function mark(name, fn)
  local upvalue = { fn = fn }
  loop.marks[upvalue] = "release 1 " .. name
  return function(...) return upvalue.fn and upvalue.fn(...) end
end
local function ok() return "ok" end]]

local FIELDS = [[
settings = { port = 9000 }, watch = { "" }, timers = { tick = 1 },
write = { put = mark("write", function(ctx)
  ctx.store:put("k", ctx.now)
  ctx:effect "send"
  return "ok"
end) },
read = { get = mark("read", ok) },
private = { tick = mark "private", leave = mark "leave" },
effects = { send = mark "effects" },
metrics = mark("metrics", function() return { up = 1 } end), check = mark "check", stop = mark "stop",
protocol = {
  port = "port", decoder = "line", leave = "leave", failure = mark "failure", push = mark("push", ok),
  connect = mark("connect", function(client) client:watch "k" end),
  request = mark("request", function(client) client:call("put", {}, mark("format", ok)) end),
},
serve = mark("serve", function(node)
  loop.timer(0.5, mark "loop.timer", 0.5)
  assert(http.listen("0.0.0.0:84", { ["GET /"] = mark("http.listen", function() return node:call "get" end) },
    { middleware = { mark("middleware", function(_, proceed) return proceed() end) } }))
  task.spawn(mark("node:watch", function()
    for _ in node:watch "k" do end
  end))
end)]]

-- Each kind of connection exists twice. One is used after each reload, and the other never again.
local function client(addresses)
  local task = require "lunode.task"
  local function connect()
    local web, redis = require("lunode.http").client "http://n1:84", assert(require("lunode.redis").connect "n1:6379")
    local rpc, stream = require("lunode.service").connect(addresses), assert(task.connect("n1", 9000))
    return function()
      assert(web:request("GET", "/"))
      assert(redis:call "put")
      assert(rpc:put())
      assert(stream:write "put\n")
    end
  end
  task.spawn(function()
    task.sleep(1)
    local idle, busy = connect(), connect()
    idle()
    while idle do
      busy()
      task.sleep(1)
    end
  end)
end

sim_it("a replaced version of a service is collected", { seeds = 1, world = { trace = 0 } }, function(world)
  local marks = setmetatable({}, { __mode = "k" })
  local cluster = kit.start(world, kit.script(FIELDS, BEFORE), { members = 1 })
  world:get("n1").loop.module.marks = marks
  world:node("client", client, { cluster.addresses })
  for release = 2, 4 do
    world:run(3)
    cluster.files.n1 = cluster.files.n1:gsub("release %d", "release " .. release)
    assert.equal(0, cluster:deploy("n1").exit)
  end
  world:run(15)
  collectgarbage()
  collectgarbage() -- what finalizers have released
  local kept, is_current_seen = {}, false
  for _, name in pairs(marks) do
    is_current_seen = is_current_seen or name == "release 4 http.listen"
    kept[name] = not name:find "^release 4 " or nil
  end
  assert.is_true(is_current_seen)
  assert.equal("", table.concat(sorted.keys(kept), ", "))
end)
