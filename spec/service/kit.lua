-- A simulated cluster of a service with all three client protocols, and the means to steer it from a spec.
--
--   local cluster = kit.start(world, "spec/service/counter.lua", { members = 3 })
--   local leader, follower = cluster:roles()
--   local call = cluster:send(leader, "add", "k", 1)          -- a plain RPC call; does not wait
--   cluster:wait(call)                                        --> its result and error
--   cluster:run(function(client) return client:add("k", 1) end)

local service = require "lunode.service"
local tmp = require "lunode.test.tmp"

local M = {}

local methods = {}
local metatable = { __index = methods }

---Writes a script whose definition has these fields.
---@param fields string
---@param before? string  code before the definition
---@return string path
function M.script(fields, before)
  return tmp.write(tmp.dir() .. "/script.lua", M.source(fields, before))
end

function M.source(fields, before)
  return ('local service = require "lunode.service"\n%s\nreturn service.define { name = "s", %s }')
    :format(before or "", fields)
end

-- By the name of a module: adjusts it in a member's node.
local adjust = {}

adjust["lunode.service.member"] = function(self, node, module)
  local start = module.start
  function module.start(read_code, options)
    options.redis_listen, options.http_listen, options.requirepass = "0.0.0.0:6379", "0.0.0.0:80", self.requirepass
    options.cluster.secret = self.requirepass and ("s"):rep(32)
    options.protected = self.options.protected
    local member = assert(start(read_code, options))
    self.members[node.name] = member
    self.signals[node.name] = node:require("lunode.loop").signal("USR1", function()
      node:require("lunode.task").spawn(table.remove(self.visits[node.name], 1), member)
    end)
    return member
  end
end

adjust["lunode.runtime.member"] = function(self, node, module)
  local open = module.open
  function module.open(given, options)
    options.format = self.is_released[node.name] and 1 or options.format
    if self.options.is_log_short then
      given.log_keep, options.store.overlay = 0, 1000
    end
    return open(given, options)
  end
end

adjust["lunode.service.state.write_set"] = function(self, _, module)
  if self.options.entry_bytes then
    module.limits = { segment = self.options.entry_bytes, fragment = 2 * self.options.entry_bytes }
  end
end

adjust["lunode.service.path.writer"] = function(self, node, module)
  local new = module.new
  function module.new(...)
    local writer = new(...)
    writer.add = self.is_released[node.name] and function() end or nil
    return writer
  end
  module.MIN_PIPELINED = self.options.is_pipelined and 1 or assert(module.MIN_PIPELINED)
end

-- Code takes no virtual time by itself. The runner reads its clock at regular steps of a handler, so each reading
-- blocks the node for a while, as the steps would.
adjust["lunode.runner"] = function(self, node, module)
  return self.options.step_seconds and setmetatable({
    new = function(body, clock)
      return module.new(body, function()
        node.loop.lag = node.loop.lag + self.options.step_seconds
        return clock()
      end)
    end,
  }, { __index = module })
end

---@param world lunode.sim.world
---@param script string  path
---@param options? table  members, limits, idempotency_window, settings as for service.simulate; requirepass;
---  protected; is_released: the members log only what `log_format_1` gives them, until `upgrade`;
---  entry_bytes: of rows in one entry;
---  step_seconds: virtual time that each step of a handler takes; is_pipelined: a single call runs on pending rows;
---  is_log_short: a member that lags by a few kilobytes needs a snapshot
function M.start(world, script, options)
  options = options or {}
  local self = setmetatable({
    world = world, options = options, members = {}, names = {}, is_released = {}, clients = 0, signals = {},
    visits = {}, requirepass = options.requirepass,
  }, metatable)
  self.addresses, self.files, self.groups = service.simulate(world, script, options.members, {
    limits = options.limits, idempotency_window = options.idempotency_window, settings = options.settings,
  })
  for i, address in ipairs(self.addresses) do
    self.names[i] = address:match "^[^:]+"
    self.is_released[self.names[i]] = options.is_released
  end
  world:on_load(function(node, name, module)
    return self.files[node.name] and adjust[name] and adjust[name](self, node, module)
  end)
  return self
end

---Runs the world until the condition holds, and returns its value.
function methods:till(what, condition, seconds)
  local value
  self.world:run_until(function()
    value = condition()
    return value
  end, seconds or 120)
  return value or error("timed out waiting for " .. what, 2)
end

---The member of a node that is up.
function methods:member(name)
  local member = self.world:get(name).state == "up" and self.members[name]
  return member and not member.closed and member or nil
end

---Waits until one of these members (default: all) leads and takes calls.
---@return string leader, string ... the others
function methods:roles(names)
  names = names or self.names
  local leader = self:till("a leader", function()
    for _, name in ipairs(names) do
      local member = self:member(name)
      local core = member and member.gate.is_open and member.driver.core
      if core and core.role == "leader" and member.driver.applier.term == core.term then
        return name
      end
    end
  end)
  local others = {}
  for _, name in ipairs(names) do
    others[#others + 1] = name ~= leader and name or nil
  end
  return leader, table.unpack(others)
end

---Waits until all members take calls and have applied the same entries.
---@return string leader, string ... the others
function methods:settle(names)
  names = names or self.names
  self:till("the members to catch up", function()
    local first = self:member(names[1])
    for _, name in ipairs(names) do
      local member = self:member(name)
      if not (member and member.gate.is_open and member.driver.applied == first.driver.applied) then
        return false
      end
    end
    return true
  end)
  return self:roles(names)
end

---Cuts a member off from these members (default: all). Clients still reach all.
function methods:isolate(name, names)
  local others = {}
  for _, other in ipairs(names or self.names) do
    others[#others + 1] = other ~= name and other or nil
  end
  return self.world:partition { { name }, others }
end

---Has a member's node run `fn(member)` in a task, soon.
function methods:inside(name, fn)
  self.visits[name] = self.visits[name] or {}
  table.insert(self.visits[name], fn)
  self.world:get(name):signal "USR1"
end

---Has all members read `files` again, as `lunode reload` does. Does not wait.
function methods:reload(name)
  self:inside(name, function(member)
    member.upgrades:reload(10)
  end)
end

---Runs `lunode reload` at a member, and waits for its `exit` code. `running` has each member's code id at that moment.
---@param on_step? fun()  is called after each event meanwhile
function methods:deploy(name, on_step)
  local outcome = { running = {}, was_down = {} }
  for _, other in ipairs(self.names) do
    outcome.was_down[other] = not self:member(other)
  end
  self:inside(name, function(member)
    local reload = self.world:get(name):require("lunode.service.deploy.reload").new(member.upgrades)
    local code, err = reload:run(20)
    outcome.exit, outcome.message = code and 0 or err.definite and 1 or 3, err and err.message
    outcome.id, outcome.unconfirmed = code and code.id, reload.unconfirmed
    outcome.warning = code and table.concat(reload:warnings(member.upgrades.warnings), "\n")
    for _, other in ipairs(self.names) do
      outcome.running[other] = self.members[other].machine.code_id
    end
  end)
  outcome.exit = self:till("the reload", function()
    return on_step and on_step() or outcome.exit or not self:member(name) and 3
  end)
  self.visits[name] = nil
  return outcome
end

---Runs `lunode reload --dry-run` at a member, and returns its report.
function methods:dry_run(name)
  local report
  self:inside(name, function(member)
    report = self.world:get(name):require("lunode.service.deploy.dry_run").run(member, 20, function() end)
  end)
  return self:till("the dry run", function() return report end)
end

---Has the leader log an entry as release 0.1.0 did, and waits until it is applied there. REQUIRES: `is_released`.
---@param make fun(member: table): any[], any  returns the entry's two values: see migrations/service/machine.lua
function methods:log_format_1(make)
  local leader, is_applied = self:till("a leader", function()
    for _, name in ipairs(self.names) do
      if self:member(name) and self:member(name).driver:is_established() then
        return name
      end
    end
  end), false
  self:inside(leader, function(member)
    local encode, head, body = require("lunode.msgpack").encode, make(member)
    member.driver:propose((">i8"):pack(member.machine:now()) .. encode(head) .. encode(body), function(_, err)
      is_applied = assert(not err)
    end)
  end)
  self:till("the entry", function()
    return is_applied
  end)
end

---Restarts a member with the current formats.
function methods:upgrade(name)
  self.is_released[name], self.members[name] = nil, nil
  self.world:restart(name)
end

---Slots move to a group; returns when that has begun.
function methods:move(key, group)
  self.groups:order("move", tostring(require("lunode.slot").of(key)), group)
end

function methods:wait_for_moves()
  self:till("the slots to move", function()
    return self.groups:are_settled()
  end)
end

-- ---------------------------------------------------------------- clients

local function run_task(handle, fn, addresses)
  require("lunode.task").spawn(function()
    local client <close> = require("lunode.service.client").connect(addresses, { timeout = 60 })
    handle.results = table.pack(fn(client))
  end)
end

---Runs `fn(client)` in a task of a new node.
---@return { results: table?, node: string } handle
function methods:spawn(fn, addresses)
  self.clients = self.clients + 1
  local handle = { node = "client" .. self.clients }
  self.world:node(handle.node, run_task, { handle, fn, addresses or self.addresses })
  return handle
end

---Returns what the task has returned.
function methods:wait(handle, seconds)
  local results = self:till(handle.node, function()
    return handle.results
  end, seconds)
  return table.unpack(results, 1, results.n)
end

function methods:run(fn, addresses)
  return self:wait(self:spawn(fn, addresses))
end

---Sends a member a plain RPC call, which has no id and is not retried.
function methods:send(name, method, ...)
  local args = table.pack(...)
  return self:spawn(function()
    local peer <close> = require("lunode.rpc").peer(name .. ":7000")
    return peer:call(method, args, { timeout = 100 })
  end, { name .. ":7000" })
end

function methods:call(name, method, ...)
  return self:wait(self:send(name, method, ...))
end

---A connection of the Redis protocol, in a task: `send(word…)`, and `receive(count)`, which returns a list of replies.
---Errors and statuses are strings that start with "-" and "+".
function M.redis(name)
  local resp, task = require "lunode.resp", require "lunode.task"
  local self, replies, rest, opened = {}, {}, "", task.event()
  self.conn = require("lunode.tcp_client").connect(name, 6379, {
    on_connect = function(_, err)
      opened:resolve(err)
    end,
    on_read = function(_, data)
      rest = rest .. data
      local reply, at = resp.decode(rest)
      while reply ~= nil do
        local is_table = type(reply) == "table"
        replies[#replies + 1] = is_table and (reply.err and "-" .. reply.err or reply.ok and "+" .. reply.ok) or reply
        rest = rest:sub(at)
        reply, at = resp.decode(rest)
      end
    end,
    on_close = function()
      self.is_closed = true
    end,
  })
  assert(not opened:wait())
  function self.send(...)
    self.conn:write(resp.command(...))
  end
  function self.receive(count)
    while #replies < count and not self.is_closed do
      task.sleep(0.01)
    end
    local taken = replies
    replies = {}
    return taken
  end
  return self
end

---Sends a member commands in one pipeline, and returns the replies.
function methods:redis(name, ...)
  local commands = { ... }
  return self:run(function()
    local redis = M.redis(name)
    for _, words in ipairs(commands) do
      redis.send(table.unpack(words))
    end
    local replies = redis.receive(#commands)
    redis.conn:close()
    return replies
  end)
end

---An HTTP request, in a task: a POST if it has arguments.
---@return any body  decoded
---@return integer? status  nil: no response
function M.http(name, path, args, headers)
  local json = require "lunode.json"
  local response = require("lunode.http").request(args and "POST" or "GET", ("http://%s%s"):format(name, path), {
    body = args and json.encode(args), headers = headers, timeout = 100,
  })
  return response and json.decode(response.body), response and response.status
end

function methods:http(name, path, args, headers)
  return self:run(function()
    return M.http(name, path, args, headers)
  end)
end

return M
