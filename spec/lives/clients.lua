-- The clients of a life other than its load: redis-cli, and those that pipeline, fail, fall silent or close early.

local msgpack = require "lunode.msgpack"
local process = require "lunode.test.process"
local resp = require "lunode.resp"
local task = require "lunode.task"

local M = {}

local function port_of(member)
  return (member.resp_address or member.address):match "%d+$"
end

local function command(cluster, name, ...)
  local words = { table.unpack(cluster.commands[name] or { name }) }
  return table.move({ ... }, 1, select("#", ...), #words + 1, words)
end

-- The bytes of a connection's login and first call.
local function request(cluster, name, ...)
  if not cluster.commands then
    return msgpack.encode { 0, 1, name, { ... } }
  end
  local options = cluster.client_options
  return resp.encode { "AUTH", options.user, options.password } .. resp.encode(command(cluster, name, ...))
end

local function send(cluster, member, bytes)
  local options = { tls = cluster.client_options.tls, connect_timeout = 120 }
  local stream = assert(task.connect("127.0.0.1", tonumber(port_of(member)), options))
  assert(stream:write(bytes))
  return stream
end

local function expect(cluster, stream, is_complete)
  local received = ""
  task.spawn(function()
    for bytes in function() return stream:read() end do
      received = received .. bytes
    end
  end)
  cluster:till("the reply to a waiting client", function()
    return is_complete(received), received
  end)
  stream:close()
end

local function count_elections(cluster)
  local count = 0
  for _, member in ipairs(cluster) do
    count = count + select(2, cluster:log(member):gsub("candidate", ""))
  end
  return count
end

local function redis_cli(cluster, member, ...)
  local options = cluster.client_options
  local code, out, err = process.run {
    "redis-cli", "-e", "-p", port_of(member), "--user", options.user, env = { REDISCLI_AUTH = options.password },
    "--tls", "--cacert", options.tls.ca, "--cert", options.tls.cert, "--key", options.tls.cert,
    table.unpack(command(cluster, ...)),
  }
  if code ~= 0 then
    return nil, out .. err
  end
  return tonumber(out) or out:match "[^\n]*"
end

---Appends to the key "first" and reads it, with a client that shares no code with the server.
function M.use_redis_cli(cluster, member)
  local function call(...)
    return redis_cli(cluster, member, ...)
  end
  cluster:till("an append of redis-cli", function()
    return cluster.history:append(call, "first")
  end)
  local violation = cluster.history:judge("first", cluster:till("a read of redis-cli", function()
    return call("get", "first")
  end))
  assert(not violation, violation)
end

---Sends 20 appends before it reads a reply.
function M.pipeline(cluster, member)
  local key = "pipeline " .. member.id
  cluster.history:add(key)
  cluster:till("a whole pipeline", function()
    return cluster:connect(member, function(call)
      local appends, failure = {}, nil
      for i = 1, 20 do
        appends[i] = task.spawn(cluster.history.append, cluster.history, call, key)
      end
      for _, append in ipairs(appends) do
        local _, err = append:join()
        failure = failure or err
      end
      return not failure, failure
    end)()
  end)
end

---Makes a call that must fail with a matching error. The record does not have it, so it must leave no trace.
function M.be_refused(cluster, member, pattern, ...)
  local words = { ... }
  cluster:till("the error " .. pattern, function()
    local _, err = cluster:call(member, table.unpack(words))
    return assert(err, words[1] .. " was not refused"):find(pattern), err
  end)
end

function M.lack_certificate(cluster, member)
  local options = { tls = { ca = cluster.client_options.tls.ca }, connect_timeout = 120 }
  local stream <close> = task.connect("127.0.0.1", tonumber(port_of(member)), options)
  if stream and stream:write(request(cluster, "label")) then
    assert(not stream:read(), "a client without a certificate has got a reply")
  end
end

---Closes a connection after each byte of a write but the last. None of them may take effect.
function M.close_early(cluster)
  local bytes = request(cluster, "append", "first", "<cut>")
  for length = 1, #bytes - 1 do
    send(cluster, cluster[length % #cluster + 1], bytes:sub(1, length)):close()
  end
end

---Asks for the label, but falls silent before the last bytes.
---@return fun(label: string) finish
function M.fall_silent(cluster, member)
  local bytes = request(cluster, "label")
  local stream = send(cluster, member, bytes:sub(1, -4))
  return function(label)
    assert(stream:write(bytes:sub(-3)))
    expect(cluster, stream, function(reply)
      return reply:find(label, 1, true)
    end)
  end
end

---Makes a blocking call. Only an election, which a busy machine can cause, excuses its failure.
---@return fun() wake
function M.block(cluster, member)
  local elections = count_elections(cluster)
  local stream = send(cluster, member, request(cluster, "wait"))
  return function()
    cluster:till("the bell", function()
      return cluster:call(member, "ring", "wake up")
    end)
    expect(cluster, stream, function(reply)
      return reply:find "wake up" or count_elections(cluster) > elections
    end)
  end
end

return M
