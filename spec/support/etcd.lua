-- A real etcd of one member, in a temporary directory, on free ports of 127.0.0.1 or as the node n1 of a real world; it
-- elects itself quickly.
--
--   local server = etcd.start()
--   server.endpoints; server:kill(); server:restart(); server:forget()
--   server:compact(); server:end_lease(id)     -- as `etcdctl` does
--   server:ask("/v3/kv/range", { key = "YQ==" })

local http = require "lunode.http"
local json = require "lunode.json"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local real = require "spec.support.real"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

---@class spec.etcd
---@field endpoints string[]
---@field dir string  its data
---@field private words string[]
---@field private world lunode.test.real.world?
---@field private tls lunode.tls_options?
---@field private process lunode.test.process
local methods = {}

---@param certificate? string  a file with one and its key: it serves https
---@param world? lunode.test.real.world
---@return spec.etcd
function M.start(certificate, world)
  local host = world and real.address "n1" or "127.0.0.1"
  local dir, peers = tmp.dir(), ("http://%s:%d"):format(host, ports.free())
  local clients = ("%s://%s:%d"):format(certificate and "https" or "http", host, ports.free())
  local self = setmetatable({
    endpoints = { clients }, process = nil, tls = certificate and { ca = certificate }, dir = dir .. "/data",
    world = world,
    words = {
      "etcd", "--data-dir", dir .. "/data", "--heartbeat-interval", "10", "--election-timeout", "50",
      "--listen-client-urls", clients, "--advertise-client-urls", clients, "--listen-peer-urls", peers,
      "--initial-advertise-peer-urls", peers, "--initial-cluster", "default=" .. peers,
    },
  }, { __index = methods })
  for _, word in ipairs(certificate and { "--cert-file", certificate, "--key-file", certificate } or {}) do
    self.words[#self.words + 1] = word
  end
  self:restart()
  return self
end

---Waits for the answer.
---@param path string
---@param body table
---@return table? answer
function methods:ask(path, body)
  local answer, done
  http.request("POST", self.endpoints[1] .. path, {
    body = body, timeout = 5, tls = self.tls,
    callback = function(response)
      answer, done = response and response.status == 200 and json.decode(response.body), true
    end,
  })
  wait.till(function()
    return done
  end)
  return answer or nil
end

function methods:restart()
  if self.process and self.process:is_alive() then
    self:kill()
  end
  self.process = self.world and real.start(self.world, "n1", self.words) or process.start(self.words)
  wait.till(function()
    assert(self.process:is_alive(), self.process:stderr())
    return self:ask("/v3/kv/range", { key = "YQ==" })
  end, 30, "etcd to answer")
end

function methods:kill()
  if self.world then
    return self.world:kill "n1"
  end
  self.process:kill "KILL"
  self.process:wait()
end

-- It begins anew, with nothing.
function methods:forget()
  self:kill()
  assert(os.execute("rm -r " .. tmp.quote(self.dir)))
  self:restart()
end

function methods:compact()
  local revision = self:ask("/v3/kv/range", { key = "YQ==" }).header.revision
  assert(self:ask("/v3/kv/compaction", { revision = revision }))
end

---@param lease lunode.etcd.lease
function methods:end_lease(lease)
  assert(self:ask("/v3/lease/revoke", { ID = ("%d"):format(lease.id) }))
end

return M
