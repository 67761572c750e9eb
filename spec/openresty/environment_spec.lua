-- The parts of `install` that Debian's nginx cannot serve as a reference for, in each kind of program.

local lunode = require "spec.support.lunode"
local tmp = require "lunode.test.tmp"

describe("after install, a library", function()
  local SCRIPT = [[
require("lunode.openresty").install()
local function cause(fn) return (select(2, pcall(fn)):match "needs (.-),") end
local before = pcall(require, "ffi")
local ffi = require "ffi"
local cast, socket, dictionaries = ffi.cast, ngx.req.socket, ngx.shared
print(before, (pcall(require, "ffi")), cause(cast), cause(socket), cause(function() return dictionaries.cache end))
print(ngx.var.http_traceparent, require("cjson").decode "7" .. require("cjson.safe").decode "8.0")
]]
  local EXPECTED = "false\tfalse\tffi.cast\tngx.req.socket\ta dictionary of ngx.shared\nnil\t78\n"
  local NODE = 'return require("lunode.node").define { name = "n", start = function() end }'
  local SERVICE = 'return require("lunode.service").define { name = "s", read = { none = function() end } }'

  local function write(text)
    return tmp.write(tmp.dir() .. "/main.lua", text)
  end

  it("loads without ffi, and is told what it lacks, in a process", function()
    assert.same({ 0, EXPECTED, "" }, { lunode.run { "run", write('pcall(require, "cjson") ' .. SCRIPT) } })
  end)

  sim_it("does so in a simulated script, custom node and service", { seeds = 1 }, function(world)
    world:node("script", write(SCRIPT))
    world:cluster(write(SCRIPT .. NODE), 1)
    require("lunode.service").simulate(world, write(SCRIPT .. SERVICE), { "service" })
    world:run(1)
    for _, name in ipairs { "script", "n1", "service" } do
      assert.equal(EXPECTED, world:get(name):output():sub(1, #EXPECTED), name)
    end
  end)

  -- As lua-resty-logger-socket does, it buffers lines, and sends them from a timer that sets itself again.
  local LOGGER = [[
require("lunode.openresty").install()
local function flush(is_premature)
  local socket = ngx.socket.tcp()
  assert(socket:connect("collector", 514))
  local _, err = ngx.timer.at(100, flush)
  assert(socket:send(("VERSION %s %s %s\n"):format(is_premature, ngx.worker.exiting(), err)))
  socket:setkeepalive(0)
end
local function start() assert(ngx.timer.at(100, flush)) end
]]
  local EXITING = " true true process exiting"

  local function collect(world)
    local lines = {}
    world:node("collector", function()
      assert(require("lunode.tcp_server").listen("0.0.0.0", 514, {
        decoder = "line", on_message = function(_, line) table.insert(lines, line) end,
      }))
    end)
    return lines
  end

  sim_it("keeps a timer when the supervised task that has set it is cancelled", { seeds = 1 }, function(world)
    local lines = collect(world)
    world:node("script", write(LOGGER .. [[local task = require "lunode.task"
      local supervisor = task.supervise(function()
        start()
        task.sleep(math.huge)
      end)
      require("lunode.loop").timer(1, function() supervisor:cancel() end)]]))
    world:run(110)
    assert.same({ "VERSION false false nil" }, lines)
  end)

  for kind, definition in pairs {
    ["custom node"] = 'return require("lunode.node").define { name = "n", start = start }',
    service = 'return require("lunode.service").define { name = "s", read = { none = start }, serve = start }',
  } do
    sim_it("sends its buffer when a " .. kind .. " is reloaded or stopped", { seeds = 1 }, function(world)
      local lines, path = collect(world), write(LOGGER:gsub("VERSION", "1") .. definition)
      local second = LOGGER:gsub("VERSION", "2") .. definition
      local reload
      if kind == "service" then
        local _, files = require("lunode.service").simulate(world, path, 1)
        function reload()
          files.n1 = second
          world:get("n1"):signal "HUP"
        end
      else
        local cluster = world:cluster(path, 1)
        function reload() cluster:reload(write(second)) end
      end
      world:run(110)
      reload()
      world:run(10)
      world:get("n1"):signal "TERM"
      world:run(10)
      assert.same({ "1 false false nil", "1" .. EXITING, "2" .. EXITING }, lines)
      assert.equal(0, world:get("n1").exit_code)
    end)
  end
end)
