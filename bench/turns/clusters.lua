-- The workloads of bench/turns whose server is several processes: a call between two nodes, and a replicated SET.

local ports = require "lunode.test.ports"
local redis = require "lunode.redis"
local servers = require "bench.turns.server"
local wait = require "lunode.test.wait"

local M = {}

local TIMEOUT = 60 -- seconds, for links and elections

---@return { id: string, port: integer, address: string, link: string }[] members
---@return string founders  in the form that both lunode and etcd take
local function plan(count, scheme)
  local members, founders = {}, {}
  for i = 1, count do
    local port = ports.free()
    members[i] = { id = "n" .. i, port = port, address = scheme .. "127.0.0.1:" .. port,
      link = scheme .. "127.0.0.1:" .. ports.free() }
    founders[i] = members[i].id .. "=" .. members[i].link
  end
  return members, table.concat(founders, ",")
end

local function start_lunode(server, count, command)
  local members, founders = plan(count, "")
  for _, member in ipairs(members) do
    local words = { server.program, table.unpack(command) }
    local options = { "--id", member.id, "--data", server.dir .. "/" .. member.id, "--log-level", "warn", "--listen",
      member.address, "--cluster-listen", member.link, "--cluster-init", founders }
    server:start(table.move(options, 1, #options, #words + 1, words), member.port)
  end
  return members
end

local function ask(member, ...)
  local client <close> = redis.connect(member.address)
  return client:call(...)
end

local function is_status(reply)
  return reply:find "^%+.*\r\n$" ~= nil
end

-- ---------------------------------------------------------------- a call

local CALLS = 400 -- in a turn

-- One scheduler that does not spin, like lunode's loop. The nodes need no epmd, because only the server listens.
local function start_erlang(server)
  local link = ports.free()
  local function erl(...)
    return { "erl", "-noshell", "+S", 1, "+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none", "-pa", server.dir,
      "-start_epmd", "false", "-erl_epmd_port", link, "-kernel", "inet_dist_use_interface", "{127,0,0,1}",
      env = { HOME = server.dir }, ... }
  end
  servers.run { "erlc", "-o", server.dir, "bench/node/node_erlang.erl" }
  server:start(erl("-name", "server@127.0.0.1", "-run", "node_erlang", "server"), link)
  server:start(erl("-name", "client@127.0.0.1", "-dist_listen", "false", "-run", "node_erlang", "client", server.port))
end

---@param server bench.turns.server
function M.start_pair(server)
  if not server.program then
    return start_erlang(server)
  end
  local caller = start_lunode(server, 2, { "run", "bench/node/node_lunode.lua" })[1]
  wait.till(function() return ask(caller, "connected") == 2 end, TIMEOUT, "the nodes to connect")
  server.port = caller.port
end

---@param server bench.turns.server
---@return integer operations
function M.call(server)
  server:exchange(1, ("call 1 %d\r\n"):format(CALLS), is_status)
  return CALLS
end

-- ---------------------------------------------------------------- a replicated SET

local CLIENTS, KEYS, VALUE = 100, 100000, ("v"):rep(64)
local ROUNDS = 3 -- in a turn of lunode, which then takes as long as one round of etcd: heartbeats weigh the same

local function start_etcd(server)
  local members, founders = plan(3, "http://")
  for _, member in ipairs(members) do
    server:start({ "etcd", "--name", member.id, "--data-dir", server.dir .. "/" .. member.id, "--log-level", "error",
      "--listen-client-urls", member.address, "--advertise-client-urls", member.address, "--listen-peer-urls",
      member.link, "--initial-advertise-peer-urls", member.link, "--initial-cluster", founders }, member.port)
  end
  return members
end

local function leads(server, member)
  if server.program then
    return tostring(ask(member, "info", "replication")):find "role:master"
  end
  return servers.run { "curl", "-s", "--noproxy", "*", member.address .. "/metrics" }:find "\netcd_server_is_leader 1"
end

---Both kinds have etcd's election timeout, and so send equally many heartbeats.
---@param server bench.turns.server
function M.start_three(server)
  local members = server.program and start_lunode(server, 3, { "kv", "--election-timeout", 1000 }) or start_etcd(server)
  server.port = wait.till_final(function()
    for _, member in ipairs(members) do
      if leads(server, member) then
        return member.port
      end
    end
  end, TIMEOUT, "a leader")
end

local function random_key()
  return ("key:%012d"):format(math.random(KEYS))
end

local function set_request()
  return ("*3\r\n$3\r\nSET\r\n$16\r\n%s\r\n$64\r\n%s\r\n"):format(random_key(), VALUE)
end

-- etcd speaks gRPC. A load generator would reconnect in each turn, which costs etcd more than the writes. So the
-- few frames of HTTP/2 that a Put needs are written here.
local DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
local END_STREAM, END_HEADERS = 1, 4
local FRAME_HEAD = ">I3BBI4" -- length, kind, flags, stream

local function frame(kind, flags, stream, payload)
  return FRAME_HEAD:pack(#payload, kind, flags, stream) .. payload
end

local PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" .. frame(SETTINGS, 0, 0, "")
  .. frame(WINDOW_UPDATE, 0, 0, (">I4"):pack(1 << 30))

-- In HPACK: POST, http, and then the path, the content type and "te", which later requests name by their indexes.
local FIRST_HEADERS = "\x83\x86" .. ("Bs1Bs1Bs1s1"):pack(0x44, "/etcdserverpb.KV/Put", 0x5f, "application/grpc", 0x40,
  "te", "trailers")
local LATER_HEADERS = "\x83\x86\xc0\xbf\xbe"

local function put_request(round)
  local stream = 2 * round - 1
  local message = ("Bs1Bs1"):pack(0x0a, random_key(), 0x12, VALUE) -- the fields 1 and 2 of a PutRequest
  local body = frame(DATA, END_STREAM, stream, (">Bs4"):pack(0, message))
  if round == 1 then
    return PREFACE .. frame(HEADERS, END_HEADERS, stream, FIRST_HEADERS) .. body
  end
  return frame(HEADERS, END_HEADERS, stream, LATER_HEADERS) .. body
end

-- A call that has failed ends without a message.
local function is_put_reply(reply)
  local at, has_message = 1, false
  while at + FRAME_HEAD:packsize() <= #reply + 1 do
    local length, kind, flags, _, payload_at = FRAME_HEAD:unpack(reply, at)
    at = payload_at + length
    if kind == DATA then
      has_message = true
    elseif kind == HEADERS and flags & END_STREAM ~= 0 then
      return has_message and at <= #reply + 1
    end
  end
  return false
end

---@param server bench.turns.server
---@return integer operations
function M.set(server)
  if not server.program then
    server:exchange(CLIENTS, put_request, is_put_reply)
    return CLIENTS
  end
  for _ = 1, ROUNDS do
    server:exchange(CLIENTS, set_request, is_status)
  end
  return ROUNDS * CLIENTS
end

return M
