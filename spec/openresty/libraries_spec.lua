-- OpenResty's clients, unmodified, against real servers and in every kind of program.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function start(port, words)
  local server = process.start(words)
  wait.till(function()
    assert(server:is_alive(), server:stderr())
    local stream <close> = task.connect("127.0.0.1", port)
    return stream ~= nil
  end)
  return port
end

local MAIN = [[
require("lunode.openresty").install()
local libraries = require "libraries"
local function main()
  print(("%%s|%%q|%%s|end"):format(libraries.redis(%d), libraries.memcached(%d):gsub("\r\n", " "), libraries.dns(%d)))
  io.stdout:flush()
end
]]
local EXPECTED = '3 after 0 uses, 4 after 1 uses|"a value"|db.test:3306 at fd00::7|end'

describe("lua-resty-redis, -memcached and -dns work", function()
  local main

  setup(function()
    local redis, memcached, dns = ports.free(), ports.free(), ports.free()
    start(redis, { "redis-server", "--bind", "127.0.0.1", "--port", redis, "--save", "", cwd = tmp.dir() })
    start(memcached, { "memcached", "-u", "nobody", "-l", "127.0.0.1", "-p", memcached })
    start(dns, { "/usr/sbin/dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts",
      "--bind-interfaces", "--listen-address=127.0.0.1", "--port=" .. dns, "--srv-host=_db._tcp.test,db.test,3306",
      "--host-record=db.test,fd00::7" })
    main = MAIN:format(redis, memcached, dns)
  end)

  local function project(text)
    local dir = tmp.dir()
    tmp.write(dir .. "/libraries.lua", assert(tmp.read "spec/openresty/libraries.lua"))
    tmp.write(dir .. "/main.lua", main .. text)
    return dir
  end

  local function in_node(name, text, words)
    it("in " .. name, function()
      words.cwd = project(text)
      local node = lunode.start(words)
      local function output() return node:stdout() .. node:stderr() end
      wait.till(function() return output():find "|end" or output():find "traceback" or not node:is_alive() end, 30)
      assert.matches(EXPECTED, output(), 1, true)
      node:kill "TERM"
      assert.equal(0, node:wait())
    end)
  end

  it("in a plain script, which ends although its pool has a connection", function()
    local dir = project 'require("lunode.task").spawn(main)'
    assert.same({ 0, EXPECTED .. "\n", "" }, { lunode.run { "run", "main.lua", cwd = dir, seconds = 50 } })
  end)

  in_node("a service", 'return require("lunode.service").define { name = "s", read = { main = main }, serve = main }',
    { "run", "main.lua", "--listen", "127.0.0.1:0" })
  in_node("a custom node", 'return require("lunode.node").define { name = "n", start = function()\n'
    .. 'require("lunode.task").spawn(main) end }',
    { "run", "main.lua", "--listen", "127.0.0.1:0" })
  in_node("kv", 'require("lunode.task").spawn(main)', { "kv", "--load", "main.lua", "--listen", "127.0.0.1:0" })
end)

sim_it("lua-resty-redis works in the simulator", { seeds = 1 }, function(world)
  world:node("cache", function()
    assert(require("lunode.tcp_server").listen("0.0.0.0", 6379, { decoder = "resp", on_message = function(_, ...)
      return table.concat({ ... }, " ")
    end }))
  end)
  local node = world:node("client", function()
    require("lunode.openresty").install()
    package.path = package.path .. ";/usr/share/lua/5.1/?.lua"
    require "nginx.dns.resolver" -- it needs the C module bit
    require("lunode.task").spawn(function()
      local client = require("nginx.redis"):new()
      assert(client:connect("cache", 6379))
      print(client:get "key", client:set_keepalive())
    end)
  end)
  world:run(5)
  assert.equal("get key\t1\n", node:output())
  assert.equal(0, node.exit_code)
end)
