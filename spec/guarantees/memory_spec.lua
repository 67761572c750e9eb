-- Clients that send without finishing, or ask without reading.

local body = require "lunode.test.body"
local listeners = require "spec.guarantees.listeners"
local msgpack = require "lunode.msgpack"
local resp = require "lunode.resp"
local rows = require "spec.guarantees.rows"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local MIB = 1 << 20

-- The beginning of a message of 4 MiB.
local UPLOADS = {
  rpc = "\x94\0\1\xa3put\x92\xa1k\xdb\0\x40\0\0", redis = "*3\r\n$3\r\nput\r\n$1\r\nk\r\n$4194304\r\n",
  http = "POST /put HTTP/1.1\r\nHost: node\r\nContent-Length: 4194304\r\n\r\n",
}

local function reads(protocol, count)
  local list = {}
  for i = 1, count do
    list[i] = protocol == "rpc" and msgpack.encode { 0, i, "get", { "large" } }
      or protocol == "redis" and resp.command("get", "large") or "GET /get/large HTTP/1.1\r\nHost: node\r\n\r\n"
  end
  return table.concat(list)
end

local function peak(member)
  return tonumber(tmp.read(("/proc/%d/status"):format(member.process.pid)):match "VmHWM:%s*(%d+)") << 10
end

local function connect(port)
  local stream = assert(task.connect("127.0.0.1", port, { connect_timeout = 60 }))
  stream.conn:pause()
  return stream
end

-- Sends until the node closes the connection or stops reading. A busy machine can only end this early.
local function flood(port, head, piece, bytes)
  local stream = connect(port)
  stream:write(head)
  stream.conn:write(piece:rep(bytes // #piece))
  local left, since = nil, 0
  while stream:is_open() and left ~= 0 and since < 100 do
    task.sleep(0.02)
    local now = stream.conn:stats().queued + stream.conn:unacknowledged()
    left, since = now, now == left and since + 1 or 0
    body.extend()
  end
  return stream
end

local BY_SCRIPT = "Its script authenticates the clients, and sets their limits."

rows.real(it, "a client takes little memory before it authenticates", {
  ["own store"] = BY_SCRIPT, ["snapshot machine"] = BY_SCRIPT, ["store machine"] = BY_SCRIPT,
  ["table machine"] = BY_SCRIPT, ["bare driver"] = listeners.NO_CLIENTS,
  all = function(cluster)
    local member, ports = cluster[1], listeners.of_options(cluster)
    cluster.words = { "--requirepass", "password", cluster[2] and "--cluster-secret=" .. ("s"):rep(32) }
    member.env = { ASAN_OPTIONS = (os.getenv "ASAN_OPTIONS" or "") .. ":quarantine_size_mb=4" }
    cluster:create()
    cluster:till("the node", function() return cluster:get(member, "/readyz") == 200 end)
    local before = peak(member)
    for protocol, port in pairs(ports) do
      local streams = { flood(port, "", reads(protocol, 10000), 48 * MIB) }
      for i = 2, 16 do
        streams[i] = flood(port, UPLOADS[protocol], ("x"):rep(MIB), 3 * MIB)
      end
      assert.is_true(peak(member) - before < 32 * MIB, ("%s: %d MiB"):format(protocol, (peak(member) - before) // MIB))
      for _, stream in ipairs(streams) do
        stream:abort()
      end
    end
  end,
})

local function count_closed(cluster)
  local count = 0
  for number in cluster:log(cluster[1]):gmatch "closed (%d*) ?client[^\n]*maxmemory%-clients" do
    count = count + (tonumber(number) or 1)
  end
  return count
end

-- Each client stays within its own limits, and leaves more than 1 MiB in the node.
local function exceed(cluster, what, port, bytes)
  local before, streams = count_closed(cluster), {}
  for i = 1, 8 do
    streams[i] = connect(port)
    streams[i].conn:write(bytes)
  end
  cluster:till("clients to be closed: " .. what, function() return count_closed(cluster) >= before + 4 end, 30)
  cluster:check(cluster[1])
  for _, stream in ipairs(streams) do
    stream:abort()
  end
end

rows.real(it, "all clients together stay within --maxmemory-clients", {
  ["bare driver"] = listeners.NO_CLIENTS,
  all = function(cluster)
    local ports, upload = listeners.of_options(cluster), ("x"):rep(3 * MIB // 2)
    cluster.words = { "--maxmemory-clients", "2mb" }
    if cluster.script then
      listeners.add(cluster,
        "require('lunode.task').listen('127.0.0.1', port, {}, function(s) s:read_exactly(1 << 22) end)")
    end
    cluster:launch()
    cluster:insist("a large value", function(call) return call("put", "large", ("x"):rep(MIB - 100)) end)
    for protocol, port in pairs(ports) do
      exceed(cluster, protocol .. " uploads", port, UPLOADS[protocol] .. upload)
      exceed(cluster, protocol .. " replies", port, reads(protocol, 12))
    end
    if cluster.script then
      exceed(cluster, "the script's listener", cluster[1].port, upload)
    end
  end,
})
