-- A running custom node: it runs the script's `start`, switches to new code at a reload, and shuts down. The same code
-- runs in a process (cli/custom) and in a simulation (sim/cluster).

local codes = require "lunode.node.custom.code"
local collections = require "lunode.collections"
local links = require "lunode.node.custom.links"
local loop = require "lunode.loop"
local membership = require "lunode.node.custom.membership"
local peers = require "lunode.node.custom.peers"
local ports = require "lunode.node.custom.ports"
local resources = require "lunode.node.resources"
local settings = require "lunode.node.settings"
local sorted = require "lunode.sorted"
local stores = require "lunode.node.custom.store"
local suggest = require "lunode.options.suggest"
local task = require "lunode.task"

local M = {}

local EXIT_USAGE = 2

---@class lunode.node.custom.options
---@field file string
---@field read? lunode.node.custom.reader
---@field settings lunode.node.settings_source
---@field id string
---@field dir string  must exist
---@field listen string
---@field engine? string
---@field tls? lunode.tls_options  for clients
---@field cluster? lunode.node.cluster_options
---@field on_failure fun(err: string)  must end the process, so that no queued reply is sent

---@class lunode.node.custom.member: lunode.node.running
---@field self lunode.node.self
---@field options lunode.node.custom.options
---@field name string
---@field id string
---@field ids string[]
---@field is_member table<string, string|true>
---@field code lunode.node.custom.code?  once its `start` has succeeded
---@field values table<string, any>?  of the settings
---@field store lunode.node.store
---@field links lunode.node.custom.links
---@field methods table<string, function>  the handlers of `self:serve`
---@field ports table<string, lunode.node.custom.port>  by the method that opened them
---@field shape table<string, string>  what the first `start` opened
---@field staged table<string, table>?  what a `start` that is running has registered
---@field cluster lunode.raft.driver?  of `self:replicate`
---@field replicated lunode.node.custom.replicated?
---@field alive lunode.timer?  keeps the process running if the script has opened nothing
---@field is_stopping boolean
---@field closed boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.member" }

-- ---------------------------------------------------------------- what the script sees

---The argument of `start`, and `self` at the prompt. It is the same table after a reload.
---@class lunode.node.self
---@field id string  this member's id: --id, or "n1"
---@field members string[]  the ids of all members, including this one, sorted
---@field address string  "HOST:PORT" for clients: --listen
---@field settings table<string, any>  read-only
---@field state table  for the script's own use. A reload keeps it; a restart does not
---@field store lunode.node.store
---@field peers lunode.node.peers
local api = {}
local members = setmetatable({}, { __mode = "k" }) -- by `self`, whose fields are all the script's

local function member_of(self, what)
  return members[self] or error(("call it with a colon, as in self:%s { … }"):format(what), 3)
end

---Accepts clients at `address`, with the callbacks and options of `tcp_server.listen`. Call it in `start`.
---@param callbacks lunode.server_options
function api:listen(callbacks)
  member_of(self, "listen"):register("listen", callbacks)
end

---Answers RPC clients at `address`, as `rpc.serve` does. Call it in `start`, instead of `listen`.
---@param handlers table<string, fun(ctx: lunode.rpc.context, ...): ...>
function api:serve(handlers)
  member_of(self, "serve"):register("serve", handlers)
end

---Receives UDP datagrams at `address`. Call it in `start`.
---@param callbacks lunode.udp_options
---@return lunode.udp_socket
function api:bind(callbacks)
  return (member_of(self, "bind"):register("bind", callbacks))
end

---@class lunode.node.machine: lunode.raft.machine
---@field forward? boolean  `propose` succeeds on any member, and waits for a leader (default: only on the leader)

---Replicates a state machine among the members with Raft. Call it in `start`.
---@param machine lunode.node.machine
---@return lunode.raft.driver
function api:replicate(machine)
  return (member_of(self, "replicate"):register("replicate", machine))
end

-- ---------------------------------------------------------------- starting and reloading

local SAME_ADDRESS = { { "listen", "serve", "--listen" } }

local function fault_of(staged, what, given)
  if not staged then
    return "can be called only while start runs"
  elseif type(given) ~= "table" then
    return ("expects a table, got a %s"):format(type(given))
  elseif staged[what] then
    return "was called twice; pass everything in one table"
  end
  for _, pair in ipairs(SAME_ADDRESS) do
    local other = pair[1] == what and pair[2] or pair[2] == what and pair[1]
    if staged[other] then
      return ("cannot be used together with %s, because both need the address in %s"):format(other, pair[3])
    end
  end
  for _, name in ipairs(suggest.names(given)) do
    if type(name) ~= "string" or type(given[name]) ~= "function" and (what:find "serve" or what == "peers:listen") then
      return ("expects functions by name, but %s is a %s"):format(tostring(name), type(given[name]))
    end
  end
end

---Takes the callbacks of a `start` that is running. They take effect when it has succeeded.
---@param what string  the method that the script has called
---@param given table
---@return any object  of the port
function methods:register(what, given)
  local fault = fault_of(self.staged, what, given)
  if fault then
    error(("%s %s"):format(what, fault), 3)
  elseif what == "peers:listen" then
    suggest.check(what, given, { "on_close", "on_connect", "on_members", "on_read", "on_writable" }, 3)
  end
  self.staged[what] = given
  if ports[what] and not self.code then
    local ok, port = pcall(ports[what], self, given)
    self.ports[what] = ok and port or error(what .. ": " .. tostring(port):gsub("^%S+%.lua:%d+: ", ""), 3)
  elseif ports[what] and not self.ports[what] then
    error(what .. " is new in this version, which requires a restart", 3)
  end
  return self.ports[what] and self.ports[what].object
end

local function shape_of(staged)
  local shape = { serve = staged.serve and "", peers = (staged["peers:serve"] or staged["peers:listen"]) and "" }
  for _, what in ipairs { "listen", "bind", "replicate" } do
    shape[what] = staged[what] and ports.shape(staged[what])
  end
  return shape
end

local function check_shape(self, shape)
  for _, what in ipairs { "listen", "serve", "bind", "replicate", "peers" } do
    local old, new = self.shape[what], shape[what]
    if old ~= new then
      return ("%s changes from %s to %s, which requires a restart"):format(what,
        old and "{ " .. old .. " }" or "unused", new and "{ " .. new .. " }" or "unused")
    end
  end
end

local function open_links(self, shape)
  local options = self.options
  if options.tls and not (shape.listen or shape.serve) then
    return "--tls-clients has no effect, because start calls neither self:listen nor self:serve"
  elseif not (shape.peers and options.cluster) then
    return nil
  end
  self.links:set_members(self.is_member)
  return self.links:open(self.name, options, function()
    self.store:sync()
  end)
end

local function refill(target, source)
  for name in pairs(target) do -- only removes
    target[name] = nil
  end
  collections.merge(target, source)
end

-- Runs `start`, and switches to what it has registered unless it fails.
local function run(self, code)
  local values, err, exit_code = self.options.settings:read(code.settings)
  if not values then
    return err, exit_code
  end
  local staged, old_values = {}, self.values
  self.staged, self.values = staged, values
  local ok, failure = pcall(code.start, self.self)
  self.staged = nil
  local shape = ok and shape_of(staged)
  err = not ok and tostring(failure) or membership.fault(self, self.is_member)
  exit_code = ok and err and EXIT_USAGE or nil
  err = err or (self.code and check_shape or open_links)(self, shape)
  if err then
    self.values = old_values
    return err, exit_code
  end
  for _, what in ipairs { "listen", "bind", "replicate" } do
    if staged[what] then
      ports.switch(self.ports[what], staged[what])
    end
  end
  refill(self.methods, staged.serve)
  refill(self.links.methods, staged["peers:serve"])
  self.code, self.shape, self.links.callbacks = code, shape, staged["peers:listen"] or {}
  code.resources:was_loaded(self.name)
  resources.close_unused(self.name, code.resources)
  membership.commit(self)
end

---Reads the script and the settings again, and runs the new `start`. REQUIRES: the caller is not a task, so that
---`start` cannot wait.
---@param list? table<string, string>  the members' addresses by id (default: --cluster-init, read again)
---@return string? err  why the old code keeps running
function methods:reload(list)
  if self.is_stopping then
    return "the node is shutting down"
  end
  local code, err = codes.load(self.options.file, self.options.read)
  if code and code.name ~= self.name then
    err = ("the name changes from %s to %s; a node cannot be renamed"):format(self.name, code.name)
  end
  local old_list = self.is_member
  if not (err or list) and self.options.cluster then
    list, err = self.options.settings:option(code.settings, "cluster_init")
  end
  list = not self.cluster and list or old_list -- Raft's configuration has replaced the initial list
  membership.show(self, list)
  err = err or membership.fault(self, list) or run(self, code)
  if err then
    membership.show(self, old_list)
  end
  if code and err then
    code.resources:discard()
  end
  return err
end

---@param options lunode.node.custom.options
---@param code? lunode.node.custom.code  if it is loaded already
---@return lunode.node.custom.member? member
---@return string? err, integer? exit_code
function M.start(options, code)
  local store, err, exit_code
  if not code then
    code, err = codes.load(options.file, options.read)
  end
  if code then
    store, err = stores.open(options, code.name)
  end
  if not (code and store) then
    return nil, err
  end
  local is_member
  is_member, err = membership.initial(options, store)
  if not is_member then
    code.resources:discard()
    stores.close(store)
    return nil, err, EXIT_USAGE
  end
  local self = setmetatable({
    options = options, name = code.name, id = options.id, ids = sorted.keys(is_member), is_member = is_member,
    links = links.new(options.id), methods = {}, ports = {}, shape = {}, is_stopping = false, closed = false,
    store = store,
  }, metatable)
  self.self = setmetatable({
    id = options.id, members = sorted.keys(is_member), address = options.listen, state = {}, store = store,
    peers = peers.new(self), settings = settings.view(function() return self.values end),
  }, { __index = api, __name = "lunode.node.self" })
  members[self.self] = self
  err, exit_code = run(self, code)
  if err then
    code.resources:discard()
    self:close()
    return nil, err, exit_code
  end
  self.alive = not next(self.ports) and loop.timer(3600, function() end, 3600) or nil
  return self
end

-- ---------------------------------------------------------------- shutting down

---The port of TCP clients.
---@return lunode.node.custom.port?
function methods:clients()
  return self.ports.listen or self.ports.serve
end

---Stops accepting clients, lets the calls in progress finish, and closes.
function methods:stop()
  local clients = self:clients()
  self.is_stopping = true
  if clients then
    clients.object:close()
  end
  task.spawn(function()
    local deadline = loop.now() + resources.GRACE
    while clients and clients.server and clients.server:is_busy() and loop.now() < deadline do
      task.sleep(0.01)
    end
    self.code.resources:close():join()
    while self.links:is_busy() and loop.now() < deadline do
      task.sleep(0.01)
    end
    if self.replicated and not self.closed then
      return self.replicated.admin:hand_over(function()
        self:close()
      end)
    end
    self:close()
  end)
end

function methods:close()
  if self.closed then
    return
  end
  self.closed, self.is_stopping = true, true
  if self.alive then
    self.alive:close()
  end
  stores.close(self.store)
  self.links:close()
  if self.replicated then
    self.replicated:close()
  end
  for _, what in ipairs(sorted.keys(self.ports)) do
    self.ports[what].object:close()
    for conn in pairs(self.ports[what].conns or {}) do -- each closes later, in the loop's order
      conn:close()
    end
  end
end

return M
