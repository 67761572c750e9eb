-- The real members of spec/guarantees, set up as in production: mutual TLS, a cluster secret, users, and for a sharded
-- kind etcd. Each member has a `group`, which is "g1" without shards.

local certificate = require "spec.support.certificate"
local etcd = require "spec.support.etcd"
local operator = require "spec.guarantees.operator"
local ports = require "lunode.test.ports"
local real = require "spec.guarantees.real"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local M = setmetatable({}, { __index = real })

M.REGION, M.SIGNING_KEY = "north", "only-the-members-know-this"

local ADMIN_PASSWORD = "the-password-of-the-operator"

local function equip(self, member, group)
  member.group, member.bin = group, self.bin
  member.env = { LUNODE_REGION = M.REGION, LUNODE_SIGNING_KEY = M.SIGNING_KEY }
  if self.kind.rules then
    member.env.LUNODE_REQUIREPASS, member.env.LUNODE_ACLFILE = ADMIN_PASSWORD, self.aclfile
  end
  if self.kind.family == "kv" and not self.is_restored then
    member.env.LUNODE_LOAD = "map.lua"
  end
  local port = tostring(ports.free())
  if self.kind.is_sharded then
    member.words = { "--topology", self.etcd.endpoints[1], "--group", group, "--redirect-port", port }
  elseif self.kind.family == "service" then
    member.words, member.resp_address = { "--port", port }, "127.0.0.1:" .. port
  end
  return member
end

---@param bin string  the binary of all members, until `cluster.bin` and theirs are changed
function M.new(kind, bin)
  local self = setmetatable(real.new(kind), { __index = M })
  local pem = certificate.make "map"
  self.bin = bin
  self.commands = kind.commands
  self.election_timeout = 1500 -- the load of the machine may rise during a life
  self.timeout = math.min(self.timeout, 10) -- the load waits so long for a removed member
  self.etcd = kind.is_sharded and etcd.start()
  self.env = { LUNODE_CACERT = pem, LUNODE_CERT = pem, LUNODE_REQUIREPASS = ADMIN_PASSWORD }
  self.words = {
    "--tls-clients", "yes", "--tls-cluster", "yes", "--tls-cert-file", pem, "--tls-ca-cert-file", pem,
    "--cluster-secret", ("s"):rep(32), table.unpack(kind.words or {}),
  }
  self.client_options.tls = { ca = pem, cert = pem }
  if kind.rules then
    self.client_options.user, self.client_options.password = "app", "its-password"
    self.aclfile = tmp.write(tmp.dir() .. "/users.acl", ("user app on >its-password %s\n"):format(kind.rules))
  end
  for _, member in ipairs(self) do
    equip(self, member, "g1")
  end
  return self
end

---Adds the only member of a new or restored group, without starting it.
---@param id? string  (default: a new one)
function M:add_founder(group, id)
  local member = equip(self, self:add(), group)
  member.id = id or member.id
  member.init = member.id .. "=" .. member.bus
  return member
end

-- Until a member listens, each `lunode cluster` would fail, and cost a process.
function M:admin(member, ...)
  self:till(member.id .. " to listen", function()
    for _, other in ipairs(self) do
      assert(self:is_running(other), other.id .. " has stopped")
    end
    return self:is_listening(member)
  end)
  return real.admin(self, member, ...)
end

-- A life reads all keys so often that it needs a pipeline, in which they share their round trips between the members.
function M:read(member)
  return self:connect(member, function(call)
    local reads, failure = {}, nil
    for _, key in ipairs(self.history.keys) do
      reads[key] = task.spawn(call, "get", key)
    end
    for key, read in pairs(reads) do
      local value, err = read:join()
      local violation = not err and self.history:judge(key, value)
      assert(not violation, ("%s gives a wrong reply: %s"):format(member.id, violation))
      failure = failure or err
    end
    return not failure, failure
  end)()
end

---Starts a group of one member, and moves its share of the slots there.
function M:add_shard(group)
  self:start(self:add_founder(group))
  operator.admin(self, self[1], "add-group", group, "--yes")
end

function M:create()
  real.create(self)
  if self.kind.is_sharded then
    operator.admin(self, self[1], "add-group", "g1", "--yes")
    self:add_shard "g2"
  end
end

---Adds a member to the group of the first. Unlike `operator.join`, this reads no keys, so a load may write them.
function M:join()
  local member = equip(self, self:add(self[1]), self[1].group)
  self:start(member)
  operator.admin(self, member, "wait", member.id)
end

function M:shut_down(member)
  assert(self:stop(member) == 0, member.id .. " has failed at its shutdown")
end

---Starts a stopped member, and waits until its group is healthy.
function M:resume(member)
  self:start(member)
  operator.admin(self, member, "wait")
end

---The first member of each group.
function M:representatives()
  local members, seen = {}, {}
  for _, member in ipairs(self) do
    if not seen[member.group] then
      seen[member.group] = true
      members[#members + 1] = member
    end
  end
  return members
end

return M
