-- The workloads of bench/turns. docs/internals/benchmarks.md describes them.

local clusters = require "bench.turns.clusters"
local fs = require "lunode.fs"
local process = require "lunode.test.process"
local servers = require "bench.turns.server"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

---@class bench.turns.row
---@field name string
---@field title string
---@field peer string?
---@field lives integer  by default
---@field start fun(server: bench.turns.server)?  and preload it
---@field turn (fun(server: bench.turns.server): integer)?  does 20 to 100 ms of work, and returns its operations
---@field turns integer?  in a life
---@field flushes boolean?  the cost includes the flush at the end of the process, and no turn is a warm-up
---@field measures_memory boolean?  in place of CPU time
---@field script string?  in place of a server: a program that does all the work, and prints its cost
---@field pause string?  the title of a second figure that the script prints: its longest loop iteration

local CONNECTIONS = 50

local function repeated(rounds, request, is_whole)
  return function(server)
    for _ = 1, rounds do
      server:exchange(CONNECTIONS, request, is_whole)
    end
    return rounds * CONNECTIONS
  end
end

-- ---------------------------------------------------------------- echo

local MESSAGE = ("x"):rep(64)

local function start_echo(server)
  if server.program then
    server:start { server.program, "run", "examples/echo_server.lua", server.address }
  else
    server:start { servers.TOOLS .. "echo_epoll", server.address }
  end
end

local function is_echo(reply)
  return reply == MESSAGE
end

-- ---------------------------------------------------------------- HTTP

local IDLE_CONNECTIONS = 4000 -- to each of four servers, within a limit of 16,384 open files
local HELLO = "GET /hello HTTP/1.1\r\nHost: localhost\r\n\r\n"
local ORDER = assert(tmp.read "bench/http/http_order.json")
local POST = "POST /order HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: "
  .. #ORDER .. "\r\n\r\n" .. ORDER

local function start_http(server)
  if server.program then
    return server:start { server.program, "run", "bench/http/http_lunode.lua", server.address }
  end
  local values = { ROOT = fs.absolute ".", ADDRESS = server.address }
  tmp.write(server.dir .. "/nginx.conf", (assert(tmp.read "bench/http/http_nginx.conf"):gsub("@(%u+)@", values)))
  server:start { "/usr/sbin/nginx", "-p", server.dir, "-c", "nginx.conf", "-e", "stderr" }
end

local function is_hello(reply)
  return reply:sub(-10) == "\r\n\r\nhello\n"
end

local function is_receipt(reply)
  local length, body = reply:match "[Ll]ength: (%d+).-\r\n\r\n(.*)"
  return length ~= nil and #body == tonumber(length) and body:find('"total":"512.53 EUR"', 1, true) ~= nil
end

-- Each connection makes one request. They open in steps, because the listener's backlog is short.
local function open_idle(server)
  for opened = 0, IDLE_CONNECTIONS - CONNECTIONS, CONNECTIONS do
    server:exchange(CONNECTIONS, HELLO, is_hello, opened)
  end
  return IDLE_CONNECTIONS
end

-- ---------------------------------------------------------------- services

local function start_service(server, name, ...)
  if server.program then
    server:start { server.program, "run", "bench/service/" .. name .. "_lunode.lua", "--data", server.dir .. "/data",
      "--log-level", "warn", "--listen", server.address, ... }
  else
    server:start { "tarantool", "bench/service/" .. name .. "_tarantool.lua", server.address, server.dir }
  end
  wait.till(function() return server:output():find "listen[^\n]* on " end, 60, "the procedures to be defined")
end

local function call(server, operation, count, records)
  servers.run { servers.TOOLS .. "service_load", server.address, server.process.pid,
    server.program and "msgpack" or "iproto", operation, 4, 64, count, records }
  return count
end

local function start_counters(server)
  local users = server.dir .. "/users.acl"
  tmp.write(users, "user default on nopass ~* +@all\nuser teller on >secret ~page* +pay\n")
  start_service(server, "service", "--aclfile", users)
  call(server, "add", 50000)
  server:stop()
  start_service(server, "service", "--aclfile", users)
end

local function calls(operation, count)
  return function(server)
    return call(server, operation, count)
  end
end

local function insert(server, count)
  call(server, "ins", count, server.records)
  server.records = server.records + count
  return count
end

-- The number of calls seeds the load generator, so each turn has another one.
local function look_up(server, count)
  return call(server, "fnd", count + server.turns, server.records)
end

-- The first lookups after a bulk load trigger compactions, and fill the cache.
local function tables_with(records)
  return function(server)
    start_service(server, "tables")
    if records > 0 then
      insert(server, records)
      look_up(server, records // 2)
    end
  end
end

-- Loading a million records takes longer than the rest of a life. So each program loads them once, and its servers
-- start on copies. The lookups after that start fill the cache.
local COPIES = tmp.dir() -- outlasts the lives
local loaded = {} -- directories, by program

local function start_million(server)
  local records, program = 1000000, server.program or "peer"
  if loaded[program] then
    servers.run { "cp", "-a", loaded[program] .. "/.", server.dir }
  else
    tables_with(records)(server)
    server:stop()
    local copy = COPIES .. "/" .. server.port
    servers.run { "cp", "-a", server.dir, copy }
    loaded[program] = copy
  end
  start_service(server, "tables")
  server.records = records
  look_up(server, server.program and records * 2 // 5 or 1) -- the peer has no cache
end

-- ---------------------------------------------------------------- kv

local KEYS = 100000 -- of each type
local COMMANDS = {
  "get string:#", "set string:# value:#", "incr counter:#", "hget hash:# f5", "hgetall hash:#", "lrange list:# 0 9",
  "sismember set:# m5", "zscore zset:# m5", "zrevrange zset:# 0 9", "hset hash:# f5 #", "lpush list:# element",
  "sadd set:# #", "zadd zset:# # m5", "expire hash:# 100000", "del set:#",
}

local REDIS = os.getenv "LUNODE_BENCH_REDIS" or "redis-server"
local REDIS_NAME = "Redis " .. (select(2, process.run { REDIS, "--version" }):match "v=(%d+%.%d+)" or "is missing")

local function launch_kv(server)
  if server.program then
    server:start { server.program, "kv", "--listen", server.address, "--data", server.dir .. "/data", "--sync",
      "everysec", "--log-level", "warn" }
  else
    server:start { REDIS, "--bind", "127.0.0.1", "--port", server.port, "--dir", server.dir, "--save", "",
      "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0" }
  end
end

local KEYS_FILE = tmp.dir() .. "/keys" -- written once, because that takes longer than to load it

local function start_kv(server)
  if not fs.kind(KEYS_FILE) then
    servers.run { "sh", "-c", 'lua5.4 bench/kv/lived.lua "$0" >"$1"', KEYS, KEYS_FILE }
  end
  launch_kv(server)
  servers.run { "sh", "-c", 'redis-cli -h 127.0.0.1 -p "$0" --pipe <"$1"', server.port, KEYS_FILE }
  if server.program then
    server:stop() -- so that all keys are on disk
    launch_kv(server)
  end
end

local function run_command(server)
  local count = 16000
  local words = { "redis-benchmark", "-h", "127.0.0.1", "-p", server.port, "-P", 16, "-n", count, "-r", KEYS, "-q" }
  for word in COMMANDS[server.turns % #COMMANDS + 1]:gsub("#", "__rand_int__"):gmatch "%S+" do
    words[#words + 1] = word
  end
  servers.run(words)
  return count
end

---@type bench.turns.row[]
return {
  { name = "echo", title = "TCP echo through Lua callbacks", peer = "bare epoll in C", lives = 10, turns = 20,
    start = start_echo, turn = repeated(40, MESSAGE, is_echo) },
  { name = "hello", title = "an HTTP route that returns six bytes", peer = "nginx with LuaJIT", lives = 10, turns = 20,
    start = start_http, turn = repeated(20, HELLO, is_hello) },
  { name = "json", title = "an HTTP handler that processes 2 KB of JSON", peer = "nginx with LuaJIT", lives = 10,
    turns = 20, start = start_http, turn = repeated(5, POST, is_receipt) },
  { name = "idle", title = "the memory of an idle HTTP connection", peer = "nginx with LuaJIT", lives = 3, turns = 1,
    start = start_http, turn = open_idle, measures_memory = true },
  { name = "read", title = "a read of a service", peer = "Tarantool", lives = 5, turns = 20,
    start = start_counters, turn = calls("get", 5000) },
  { name = "write", title = "a synced write of a service", peer = "Tarantool", lives = 5, turns = 30,
    start = start_counters, turn = calls("add", 3000), flushes = true },
  { name = "payment", title = "a payment with an idempotency key", peer = "Tarantool", lives = 5, turns = 30,
    start = start_counters, turn = calls("pay", 1000), flushes = true },
  { name = "insert", title = "an insert into a table with two indexes", peer = "Tarantool", lives = 5, turns = 100,
    start = tables_with(0), turn = function(server) return insert(server, 1000) end, flushes = true },
  { name = "lookup", title = "a lookup by index among 100,000 records", peer = "Tarantool", lives = 5, turns = 20,
    start = tables_with(100000), turn = function(server) return look_up(server, 3000) end },
  { name = "million", title = "a lookup by index among a million records", peer = "Tarantool", lives = 3, turns = 50,
    start = start_million, turn = function(server) return look_up(server, 2000) end },
  { name = "kv", title = "15 common kv commands, on a restarted node", peer = REDIS_NAME, lives = 4, turns = 150,
    start = start_kv, turn = run_command, flushes = true },
  { name = "call", title = "a call between custom nodes", peer = "Erlang", lives = 6, turns = 20,
    start = clusters.start_pair, turn = clusters.call },
  { name = "replicated", title = "a replicated SET on three members", peer = "etcd", lives = 5, turns = 80,
    start = clusters.start_three, turn = clusters.set, flushes = true },
  { name = "sim", title = "an event in the simulator", lives = 8, script = "bench/turns/sim.lua" },
  { name = "heap", title = "a row added to a Lua heap that grows to 1 GiB", lives = 4, script = "bench/turns/pause.lua",
    pause = "the longest loop iteration meanwhile" },
}
