-- `./dev bench cliffs`: workloads that have been many times as expensive as a similar one, each beside that baseline.
local cleanup = require "lunode.test.cleanup"
local connections = require "bench.scaling.connection"
local json = require "lunode.json"
local median = require "bench.common.median"
local ports = require "lunode.test.ports"
local resp = require "lunode.resp"
local servers = require "bench.scaling.server"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local USAGE = [[
usage: bench/run cliffs [options] [NAME...]

  beside     a write beside clients that it does not concern, and beside none
  contended  a write for which 100 clients wait and which one can take, and with two
  settings   EVALSHA beside a blocked client, as a restricted user and with expiry events, beside none of these
  patterns   GET, EVALSHA and a custom command as a user with a key pattern, beside one without; a custom command
             beside an idle BLPOP
  window     a sliding-window limiter whose window runs empty, beside one that keeps an entry; in MULTI, beside
             redis-server
  fields     HSETEX, HGETEX and HGETALL of a small hash, beside HSET, HMGET and EXPIRE
  large      SET of 200 MB in values of 100 KB, beside redis-server
  sessions   200,000 keys with a TTL that are set, read and renewed, beside redis-server
  counter    a custom command with INCR, and EXPIRE on a new key, beside a script in redis-server
  idle       three idle kv members beside etcd; a custom node with a store

  --reps N       repetitions; the median CPU time counts (default 3)
  --clients N    beside: the other clients (default 5000)
  --on L         beside, contended: any of standalone,cluster,shards (the default)
  --binary PATH  measure this lunode
]]

local options, wanted = { reps = "3", clients = "5000", on = "standalone,cluster,shards", binary = arg[-2] }, {}
local REDIS = os.getenv "LUNODE_BENCH_REDIS" or "redis-server"
local benchmarks = {}
local ORDER = {
  "beside", "contended", "settings", "patterns", "window", "fields", "large", "sessions", "counter", "idle",
}

-- ---- servers

local function address(port)
  return "127.0.0.1:" .. port
end

local function spawn_kv(port, ...)
  return servers.spawn({ options.binary, "kv", "--listen", address(port), "--data", tmp.dir(), "--no-console", ... },
    port)
end

-- Each returns a list of servers; clients use the first one. The key {a} is in the other shard.
local deploy = {}

function deploy.standalone(...)
  return { spawn_kv(ports.free(), "--sync", "everysec", ...):connect() } -- as Redis does
end

function deploy.redis()
  return { servers.start("redis", REDIS) }
end

function deploy.cluster(...)
  local nodes, links = {}, { address(ports.free()), address(ports.free()), address(ports.free()) }
  for i, link in ipairs(links) do
    nodes[i] = spawn_kv(ports.free(), "--id", "n" .. i, "--cluster-listen", link, "--cluster-init",
      ("n1=%s,n2=%s,n3=%s"):format(table.unpack(links)), ...)
  end
  for _, node in ipairs(nodes) do
    node:connect():run { { "DEL", "{a}" } }
  end
  for i, node in ipairs(nodes) do
    if node:run { { "ROLE" } }[1][1] == "master" then
      nodes[1], nodes[i] = node, nodes[1]
    end
  end
  return nodes
end

function deploy.shards()
  local nodes, redirects, groups = {}, { ports.free(), ports.free() }, {}
  for i, port in ipairs(redirects) do
    groups["g" .. i] = { number = i - 1, nodes = { ["n" .. i] = address(port) } }
  end
  local map = tmp.write(tmp.dir() .. "/map.json",
    json.encode { name = "two", slots = { { 0, 8191, "g1" }, { 8192, 16383, "g2" } }, groups = groups })
  for i, port in ipairs(redirects) do
    local link = address(ports.free())
    nodes[i] = spawn_kv(ports.free(), "--id", "n" .. i, "--cluster-listen", link, "--cluster-init",
      ("n%d=%s"):format(i, link), "--group", "g" .. i, "--topology", map, "--redirect-port", tostring(port))
  end
  nodes[2]:connect()
  nodes[1]:connect():run { { "DEL", "{a}" } }
  return nodes
end

function deploy.etcd()
  local nodes, links = {}, {}
  for i = 1, 3 do
    links[i] = "http://" .. address(ports.free())
  end
  for i, link in ipairs(links) do
    local port = ports.free()
    nodes[i] = servers.spawn({ "etcd", "--name", "n" .. i, "--data-dir", tmp.dir(), "--listen-peer-urls", link,
      "--listen-client-urls", "http://" .. address(port), "--advertise-client-urls", "http://" .. address(port),
      "--initial-advertise-peer-urls", link, "--initial-cluster", ("n1=%s,n2=%s,n3=%s"):format(table.unpack(links)),
    }, port)
  end
  return nodes
end

local function close(list)
  for _, one in ipairs(list) do
    one:close()
  end
end

-- ---- measuring

local function cpu(nodes)
  local seconds = 0
  for _, node in ipairs(nodes) do
    assert(node.process:is_alive(), node.process:stderr())
    seconds = seconds + node:idle_cpu()
  end
  return seconds
end

local function cost(nodes, fn)
  local before = cpu(nodes)
  fn(nodes[1])
  return cpu(nodes) - before
end

-- Runs two functions in turn, which return CPU seconds.
local function compare(title, count, measure, baseline)
  local owns, others = {}, {}
  for i = 1, options.reps do
    owns[i], others[i] = measure(), baseline()
  end
  local own, other = median(owns), median(others)
  print(("%-72s %9.1f %9.1f %6.2f"):format(title, own / count * 1e6, other / count * 1e6, own / other))
  io.stdout:flush()
end

-- Commands are separated by ";", and "#" stands for a number.
local function parse(text, number, commands)
  commands = commands or {}
  for one in text:gsub("#", number):gmatch "[^;]+" do
    local words = {}
    for word in one:gmatch "%S+" do
      words[#words + 1] = word
    end
    commands[#commands + 1] = words
  end
  return commands
end

-- Sends the commands for the numbers from 1 to `count`, those of `depth` numbers at a time.
local function send(node, text, count, depth)
  for first = 1, count, depth do
    local commands = {}
    for number = first, math.min(first + depth - 1, count) do
      parse(text, number, commands)
    end
    node:run(commands)
  end
end

-- The CPU time of `fn` on new servers, with the background work that it has started.
local function on_new(start, fn, ...)
  local nodes = start(...)
  local seconds = cost(nodes, function(node)
    fn(node)
    node:settle()
  end)
  close(nodes)
  return seconds
end

-- Connects clients that send commands, and ignore the replies.
local function add_clients(nodes, text, count)
  local clients = {}
  for i = 1, count do
    clients[i] = connections.open(nodes[1].port)
    for _, words in ipairs(parse(text, i)) do
      clients[i].conn:write(resp.command(table.unpack(words)))
    end
  end
  task.sleep(0.2 + count / 5000)
  nodes[1]:run { { "DEL", "{a}" } }
  return clients
end

-- Compares a write beside two numbers of clients. Each way has the clients' commands, the write, and a preparation.
local function compare_waiting(ways, many, few, standalone_writes, repeats)
  for name in options.on:gmatch "%a+" do
    local writes = standalone_writes // (name == "standalone" and 1 or 5) -- the others sync each one
    local first, second = deploy[name](), deploy[name]()
    for _, way in ipairs(ways) do
      local clients = {}
      local function prepare(nodes, count)
        nodes[1]:run(parse("FLUSHALL;" .. (way[3] or ""), 0))
        local added = add_clients(nodes, (way[1] .. ";"):rep(repeats(count, writes)), count)
        table.move(added, 1, count, #clients + 1, clients)
        return function()
          return cost(nodes, function(node)
            send(node, way[2], writes, 1)
          end)
        end
      end
      compare(("%s: %s"):format(name, way[1]), writes, prepare(first, many), prepare(second, few))
      close(clients)
      task.sleep(0.2 + many / 5000)
    end
    close(first)
    close(second)
  end
end

-- ---- the benchmarks

local SET, GROUP = "SET {a}w# v", "XGROUP CREATE {a}s g $ MKSTREAM"

function benchmarks.beside()
  compare_waiting({
    { "PING", SET },
    { "HELLO 3; CLIENT TRACKING ON; GET {a}k#", SET },
    { "HELLO 3; CLIENT TRACKING ON BCAST PREFIX {a}k#:", SET },
    { "WATCH {a}k#", SET },
    { "BLPOP {a}k# 0", SET },
    { "XREADGROUP GROUP g c# BLOCK 0 STREAMS {a}s >", SET, GROUP },
    { "SUBSCRIBE c#", "PUBLISH w v" },
    { "SSUBSCRIBE {a}c#", "SPUBLISH {a}w v" },
    { "PSUBSCRIBE c#:*", "PUBLISH w v" },
  }, assert(math.tointeger(options.clients)), 0, 1000, function() return 1 end)
end

function benchmarks.contended()
  compare_waiting({
    { "BLPOP {a}w 0", "RPUSH {a}w v" },
    { "BLMOVE {a}w {a}to LEFT LEFT 0", "RPUSH {a}w v" },
    { "BLMPOP 0 1 {a}w LEFT COUNT 5", "RPUSH {a}w 1 2 3 4 5" },
    { "BZPOPMIN {a}w 0", "ZADD {a}w 1 #" },
    { "XREADGROUP GROUP g c# BLOCK 0 STREAMS {a}s >", "XADD {a}s * f v", GROUP },
  }, 100, 2, 500, function(count, writes) return writes * options.reps // count + 2 end)
end

function benchmarks.settings()
  local function measure(nodes)
    local script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])"
    local call = ("EVALSHA %s 1 k# #"):format(nodes[1]:run { { "SCRIPT", "LOAD", script } }[1])
    return function()
      return cost(nodes, function(node) send(node, call, 5000, 100) end)
    end
  end
  local plain = deploy.standalone()
  for _, setting in ipairs {
    { "beside an idle BLPOP", other = "BLPOP unrelated 0" },
    { "as a -@dangerous user", own = "ACL SETUSER app on nopass ~* &* +@all -@dangerous; AUTH app any" },
    { "with Ex events", own = "CONFIG SET notify-keyspace-events Ex" },
  } do
    local nodes = deploy.standalone()
    local clients = add_clients(nodes, setting.other or "PING", 1)
    send(nodes[1], setting.own or "PING", 1, 1)
    compare(("EVALSHA %s; without"):format(setting[1]), 5000, measure(nodes), measure(plain))
    close(clients)
    close(nodes)
  end
  close(plain)
end

-- One server takes many short runs in turn, so that a change in the machine's speed affects both sides alike.
function benchmarks.patterns()
  local KEYS, ROUNDS = 1000, 5
  local nodes = deploy.standalone("--load", "bench/kv/commands_lunode.lua")
  local script = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 3600) end return n"
  local sha = nodes[1]:run { { "SCRIPT", "LOAD", script } }[1]
  send(nodes[1], "ACL SETUSER wide on nopass ~* +@all -@dangerous; ACL SETUSER app on nopass ~app:* +@all -@dangerous",
    1, 1)
  send(nodes[1], "HIT app:#", KEYS, KEYS)
  local function measure(text, user, other)
    local commands = {}
    for number = 1, KEYS do
      parse(text, number, commands)
    end
    return function()
      local waiter = connections.open(nodes[1].port)
      waiter.conn:write(other .. "\r\n")
      nodes[1]:run { { "AUTH", user, "any" } }
      nodes[1]:settle()
      local seconds = cost(nodes, function(node)
        for _ = 1, ROUNDS do
          node:run(commands)
        end
      end)
      waiter:close()
      return seconds
    end
  end
  for _, call in ipairs { { "GET", "GET app:#" }, { "EVALSHA", "EVALSHA " .. sha .. " 1 app:#" },
    { "a custom command", "HIT app:#" } } do
    compare(call[1] .. " as a ~app:* user; as a ~* user", KEYS * ROUNDS, measure(call[2], "app", "PING"),
      measure(call[2], "wide", "PING"))
  end
  compare("a custom command beside an idle BLPOP; without", KEYS * ROUNDS,
    measure("HIT app:#", "default", "BLPOP unrelated 0"), measure("HIT app:#", "default", "PING"))
  close(nodes)
end

function benchmarks.window()
  local own, redis = deploy.standalone(), deploy.redis()
  local plain = "ZREMRANGEBYSCORE KEY 0 %d; ZADD KEY %d %d; ZCARD KEY; EXPIRE KEY 600"
  local queued = "MULTI; " .. plain .. "; EXEC"
  local function measure(nodes, commands, key, window)
    local now, step = 0, commands:gsub("KEY", key)
    return function()
      return cost(nodes, function(node)
        for _ = 1, 20 do
          now = now + 1
          send(node, step:format(now - window, now, now), 100, 16) -- a pipeline must not end inside MULTI
        end
      end)
    end
  end
  compare("a limiter whose window runs empty; one that keeps an entry", 2000, measure(own, plain, "rare#", 1),
    measure(own, plain, "busy#", 2))
  compare("a limiter in MULTI; redis-server", 2000, measure(own, queued, "w#", 5), measure(redis, queued, "w#", 5))
  close(own)
  close(redis)
end

function benchmarks.fields()
  local values = ("# " .. ("v"):rep(20) .. " "):rep(5):gsub("()#", "f%1")
  local names = values:gsub(" v+", "")
  local function run(...)
    local steps = { ... }
    return function()
      return on_new(deploy.standalone, function(node)
        for _, step in ipairs(steps) do
          send(node, step, 10000, 50)
        end
      end)
    end
  end
  compare("a hash of five expiring fields; a key that expires", 10000,
    run("HSETEX h# EX 3600 FIELDS 5 " .. values, "HGETEX h# EX 3600 FIELDS 5 " .. names, "HGETALL h#"),
    run("HSET h# " .. values .. "; EXPIRE h# 3600", "HMGET h# " .. names .. "; EXPIRE h# 3600", "HGETALL h#"))
end

local function compare_with_redis(title, count, fn)
  compare(title .. "; redis-server", count, function()
    return on_new(deploy.standalone, fn, "--load", "bench/kv/commands_lunode.lua")
  end, function()
    return on_new(deploy.redis, fn)
  end)
end

function benchmarks.large()
  local noise = {}
  for i = 1, 1 << 15 do
    noise[i] = string.pack("j", math.random(0))
  end
  local bytes = table.concat(noise)
  compare_with_redis("SET of 100 KB that do not compress", 2000, function(node)
    for i = 1, 2000 do
      node:run { { "SET", "k" .. i, bytes:sub(i, i + 99999) } }
    end
  end)
end

function benchmarks.sessions()
  compare_with_redis("a session: SET with EX, GET, EXPIRE", 200000, function(node)
    send(node, ("SET session:# %s EX 1800"):format(("v"):rep(200)), 200000, 50)
    send(node, "GET session:#; EXPIRE session:# 3600", 200000, 50)
  end)
end

function benchmarks.counter()
  local script = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 3600) end return n"
  compare_with_redis("a counter that expires, 10,000 keys", 100000, function(node)
    local call = node.name == "redis" and ("EVALSHA %s 1 k#"):format(node:run { { "SCRIPT", "LOAD", script } }[1])
    for _ = 1, 10 do
      send(node, call or "HIT k#", 10000, 50)
    end
  end)
end

function benchmarks.idle()
  local function idle(nodes)
    return function()
      return cost(nodes, function() task.sleep(5) end)
    end
  end
  local port = ports.free()
  local custom = { servers.spawn({ options.binary, "run", "bench/node/idle_lunode.lua", "--listen", address(port),
    "--data", tmp.dir() }, port) }
  local members, etcd, single = deploy.cluster(), deploy.etcd(), deploy.standalone()
  local redis, slower = deploy.redis(), deploy.cluster("--election-timeout", "1000")
  task.sleep(10)
  compare("a second of three idle kv members; etcd", 5, idle(members), idle(etcd))
  compare("the same with etcd's election timeout and heartbeat", 5, idle(slower), idle(etcd))
  compare("a second of an idle kv node; redis-server", 5, idle(single), idle(redis))
  compare("a second of an idle custom node with a store; redis-server", 5, idle(custom), idle(redis))
  for _, nodes in ipairs { members, slower, etcd, single, redis, custom } do
    close(nodes)
  end
end

local at = 1
while arg[at] do
  local option = arg[at]:match "^%-%-(.+)"
  if options[option] and arg[at + 1] then
    options[option], at = arg[at + 1], at + 1
  elseif benchmarks[arg[at]] then
    wanted[#wanted + 1] = arg[at]
  else
    (option == "help" and io.stdout or io.stderr):write(USAGE)
    os.exit(option == "help" and 0 or 2)
  end
  at = at + 1
end
options.reps = assert(math.tointeger(options.reps), "--reps takes a number")

print(("%-72s %9s %9s %6s"):format("CPU microseconds", "workload", "baseline", "ratio"))
local ok, err = pcall(task.run, function()
  for _, name in ipairs(wanted[1] and wanted or ORDER) do
    benchmarks[name]()
  end
end)
cleanup.end_file()
assert(ok, err)
