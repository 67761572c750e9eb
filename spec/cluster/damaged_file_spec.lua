-- Any one file of one member of a cluster of real processes is flipped, cut, zeroed or deleted, while the member runs
-- or is down, and then the leader is killed. No reply is wrong, no write is lost, and the cluster heals unattended.
--
-- LUNODE_TRIALS sets the number of trials (default 4; 200 with LUNODE_FULL), and LUNODE_SEED chooses the faults.

local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local TRIALS = tonumber(os.getenv "LUNODE_TRIALS") or os.getenv "LUNODE_FULL" and 200 or 4
local KEYS, PER_CALL, WORDS = 600, 50, 200 -- 1.9 MB, with a cache of 1 MB

local SERVICE = [[
return require("lunode.service").define {
  name = "rows",
  write = {
    mset = function(ctx, ...)
      local words = { ... }
      for i = 1, #words, 2 do ctx.store:put(words[i], words[i + 1]) end
      return "OK"
    end,
    tag = function(ctx, key, suffix)
      local old = ctx.store:get(key) or ""
      ctx.store:put(key, old:sub(-#suffix) == suffix and old or old .. suffix)
      return ctx.store:get(key)
    end,
  },
  read = {
    mget = function(ctx, ...)
      local values = {}
      for i, key in ipairs { ... } do values[i] = ctx.store:get(key) or "missing" end
      return table.concat(values, " ")
    end,
  },
}]]

local TAG = [[
  if (redis.call('GET', KEYS[1]) or ''):sub(-#ARGV[1]) ~= ARGV[1] then redis.call('APPEND', KEYS[1], ARGV[1]) end
  return redis.call('GET', KEYS[1])]]

-- ---------------------------------------------------------------- the cluster

local function start(member)
  member.process = lunode.start(member.words)
  member.runs[#member.runs + 1] = member.process
end

local function stop(member, signal)
  member.process:kill(signal)
  member.process:wait(60)
end

local function new_cluster(kind)
  local members, dir, init = { kind = kind, values = {}, writes = 0 }, tmp.dir(), {}
  tmp.write(dir .. "/rows.lua", SERVICE)
  for i = 1, 3 do
    local port, bus = ports.free(), "127.0.0.1:" .. ports.free()
    members[i] = { id = "n" .. i, dir = dir .. "/n" .. i, port = port, bus = bus, runs = {} }
    members[i].node, init[i] = "127.0.0.1:" .. (kind == "kv" and port or ports.free()), ("n%d=%s"):format(i, bus)
  end
  for _, m in ipairs(members) do
    m.words = kind == "kv" and { "kv" } or { "run", dir .. "/rows.lua", "--redis-listen", "127.0.0.1:" .. m.port }
    for _, word in ipairs {
      "--id", m.id, "--data", m.dir, "--listen", m.node, "--cluster-listen", m.bus, "--cluster-init",
      table.concat(init, ","), "--cache", "1mb", "--election-timeout", "1000",
    } do
      m.words[#m.words + 1] = word
    end
    start(m)
  end
  return members
end

-- nil for an error reply or a failed connection.
local function ask(member, ...)
  local is_connected, client = pcall(redis.connect, "127.0.0.1", member.port, 60)
  local ok, reply = pcall(client.call, client, ...)
  if is_connected then
    client:close()
  end
  return ok and not (type(reply) == "table" and reply.err) and reply or nil
end

-- Polls slowly, because each attempt may start a process.
local function till(cluster, what, fn)
  local due = 0
  local ok, result = pcall(wait.till, function()
    if loop.now() >= due then
      local value = fn()
      due = loop.now() + 0.3
      return value
    end
  end, 180, what)
  for _, member in ipairs(not ok and cluster or {}) do
    for _, run in ipairs(member.runs) do
      result = ("%s\n-- %s\n%s"):format(result, member.id, run:stderr())
    end
  end
  return ok and result or error(("%s: %s"):format(cluster.fault, result), 0)
end

local function command(cluster, member, verb, ...)
  local words = { "cluster", verb, "--node", member.node, ... }
  till(cluster, verb, function()
    local code, out = lunode.run(words)
    assert.is_nil(out:find "diverged", out)
    return code == 0
  end)
end

-- ---------------------------------------------------------------- the load

local function fill(cluster)
  for first = 1, KEYS, PER_CALL do
    local words = {}
    for key = first, first + PER_CALL - 1 do
      local parts = {}
      for i = 1, WORDS do
        parts[i] = ("%016x"):format(math.random(0))
      end
      cluster.values[key] = table.concat(parts)
      words[#words + 1], words[#words + 2] = "k" .. key, cluster.values[key]
    end
    till(cluster, "the keys", function()
      return ask(cluster[1], "mset", table.unpack(words))
    end)
  end
end

-- Each write reads the row that it changes, and does nothing if it is repeated.
local function write(cluster, count)
  for _ = 1, count do
    local key, suffix, at = math.random(KEYS), (",%d"):format(cluster.writes), math.random(3)
    cluster.writes, cluster.values[key] = cluster.writes + 1, cluster.values[key] .. suffix
    till(cluster, "a write", function()
      at = at % 3 + 1
      local reply = cluster.kind == "kv" and ask(cluster[at], "EVAL", TAG, 1, "k" .. key, suffix)
        or cluster.kind == "service" and ask(cluster[at], "tag", "k" .. key, suffix)
      assert(not reply or reply == cluster.values[key], "a write has a wrong reply")
      return reply
    end)
  end
end

-- Whether the member answers for all keys.
local function read_all(cluster, member)
  for first = 1, KEYS, PER_CALL do
    local names = {}
    for i = 1, PER_CALL do
      names[i] = "k" .. first + i - 1
    end
    local reply = ask(member, "mget", table.unpack(names))
    if not reply then
      return false
    end
    assert((type(reply) == "table" and table.concat(reply, " ") or reply)
      == table.concat(cluster.values, " ", first, first + PER_CALL - 1), cluster.fault .. ": a read has a wrong reply")
  end
  return true
end

local function await_all(cluster)
  for _, member in ipairs(cluster) do
    till(cluster, member.id .. " to serve", function()
      assert(member.process:is_alive(), member.id .. " has stopped")
      return read_all(cluster, member)
    end)
  end
  command(cluster, cluster[1], "status")
end

-- ---------------------------------------------------------------- the damage

-- A trial draws a kind of file first, so that the few important ones have their turn among the many small ones.
local FILES = {
  "^log/.*%.log$", "^log/.*%.log$", "%.ldb$", "^data%-%d/db/.*%.ldb$", "^db/[^L]", "^data%-%d/db/[^L]", "^[^/]*$", ".",
}

local function overwrite(path, at, bytes)
  local file <close> = assert(io.open(path, "r+b"))
  assert(file:seek("set", at))
  assert(file:write(bytes))
end

local function damage(dir)
  local _, listing = process.run { "find", dir, "-type", "f", "-printf", "%P\n" }
  local pattern, names = FILES[math.random(#FILES)], {}
  for name in listing:gmatch "[^\n]+" do
    names[#names + 1] = name:find(pattern) and name or nil
  end
  table.sort(names)
  local name = names[math.random(#names)]
  local path = dir .. "/" .. name
  local bytes = (tmp.read(path) or ""):sub(1, 4 << 20):match "^.*[^%z]" or "\0" -- segments end with zeros
  local from_end = math.random(math.min(#bytes, 4096)) -- the newest records; a table's filter and index
  local at, how = ({ 0, #bytes - from_end, math.random(#bytes) - 1 })[math.random(3)], math.random(4)
  if how == 1 then
    overwrite(path, at, string.char(bytes:byte(at + 1) ~ 1 << math.random(0, 7)))
  elseif how == 2 then
    process.run { "truncate", "-s", tostring(at), path }
  elseif how == 3 then
    overwrite(path, at, ("\0"):rep(math.random(2) == 1 and #bytes - at or math.min(#bytes - at, 4096)))
  else
    assert(os.remove(path))
  end
  return ("%s %s at %d"):format(name, ({ "flipped", "cut", "zeroed", "deleted" })[how], at)
end

-- ---------------------------------------------------------------- a trial

local function trial(cluster)
  local odd, leader = cluster[math.random(3)], cluster[math.random(3)]
  local signal = ({ "TERM", "KILL" })[math.random(3)]
  cluster.fault = "before the fault"
  fill(cluster)
  await_all(cluster)
  stop(odd, "TERM")
  start(odd) -- turns the engines' logs into tables
  await_all(cluster)
  command(cluster, leader, "transfer", leader.id)
  write(cluster, 20)
  if signal then
    stop(odd, signal)
  end
  cluster.fault = ("%s of %s (%s), leader %s"):format(damage(odd.dir), odd.id, signal or "running", leader.id)
  if signal then
    start(odd)
  else
    read_all(cluster, odd)
    write(cluster, 10)
  end
  stop(leader, "KILL")
  read_all(cluster, leader == odd and cluster[odd.id == "n1" and 2 or 1] or odd)
  start(leader)
  write(cluster, 10)
  await_all(cluster)
  stop(odd, "KILL") -- some files are only read at the start
  start(odd)
  await_all(cluster)
  command(cluster, odd, "verify")
end

describe("one damaged file loses nothing, and heals,", function()
  for number = 1, TRIALS do
    local kind = number % 2 == 1 and "kv" or "service"
    it(("in trial %d, of %s"):format(number, kind), function()
      math.randomseed(tonumber(os.getenv "LUNODE_SEED") or 1, number)
      trial(new_cluster(kind))
    end)
  end
end)
