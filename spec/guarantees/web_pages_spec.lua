-- A browser lets any web page send a POST to a port on loopback, and the page chooses the body.

local listeners = require "spec.guarantees.listeners"
local msgpack = require "lunode.msgpack"
local rows = require "spec.guarantees.rows"
local task = require "lunode.task"

local HEAD = "POST /put HTTP/1.1\r\nHost: 127.0.0.1\r\nOrigin: https://other.example\r\nContent-Type: text/plain\r\n"
  .. "Connection: close\r\nContent-Length: %d\r\n\r\n"

-- The same write in each protocol.
local BODIES = { "SET page x\r\nput page x\r\n", msgpack.encode { 0, 1, "put", { "page", "x" } }, '["page","x"]' }

local OWN_LISTENER = [[require("lunode.tcp_server").listen("127.0.0.1", port, {
  decoder = "resp", on_message = function() return "executed" end })]]

-- Returns all that the node sends before it closes the connection.
local function post(port, body)
  local stream <close> = assert(task.connect("127.0.0.1", port, { connect_timeout = 60, read_timeout = 60 }))
  stream:write(HEAD:format(#body) .. body)
  local chunks = {}
  repeat
    local chunk, _, code = stream:read()
    assert.not_equal("ETIMEDOUT", code)
    chunks[#chunks + 1] = chunk
  until not chunk
  return table.concat(chunks)
end

rows.real(it, "a web page cannot write through any port", {
  all = function(cluster)
    local member, ports = cluster[1], listeners.of_options(cluster)
    if cluster.script and cluster.kind.family ~= "driver" then
      listeners.add(cluster, OWN_LISTENER)
      ports.own = member.port
    end
    ports.members = cluster[2] and tonumber(member.bus:match "%d+$")
    ports.status = cluster.kind.family ~= "driver" and tonumber(member.http:match "%d+$") or nil
    cluster:launch()
    for name, port in pairs(ports) do
      for _, body in ipairs(BODIES) do
        assert.not_matches("executed", post(port, body), name)
      end
    end
    local length = cluster:insist("a write", function(call)
      return call("append", "page", "")
    end)
    assert.equal(0, length)
  end,
})
