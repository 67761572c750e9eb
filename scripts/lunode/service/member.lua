-- A process that serves: a member of the cluster that keeps the service's state, or the only one, and the server that
-- its clients call. What a client calls runs here if it reads, and goes through the log if it writes.

local access = require "lunode.service.access"
local acl = require "lunode.service.acl"
local admin = require "lunode.raft.admin"
local calls = require "lunode.service.calls"
local copies = require "lunode.node.copies"
local errors = require "lunode.rpc.errors"
local figures = require "lunode.service.figures"
local keyed = require "lunode.service.keyed"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local machines = require "lunode.service.machine"
local places = require "lunode.node.member"
local restored = require "lunode.service.restored"
local rpc = require "lunode.rpc"
local rpc_methods = require "lunode.service.rpc_methods"
local suggest = require "lunode.options.suggest"
local task = require "lunode.task"
local timers = require "lunode.service.timers"
local upgrades = require "lunode.service.upgrades"
local users = require "lunode.service.users"

local M = {}

local GRACE = 5 -- seconds that what is under way has at the end
local LOOK = 0.5 -- seconds between two looks at what the members have in their files
local WATCH = 0.3 -- seconds between two looks at the script's file
local NOT_SPREAD = "%s does not say how it is shared among groups: its definition needs `spread = true` and `keys`"
local CALLS = { concurrency = 256, total_concurrency = 4096 } -- at a time: of one connection, and of all

---@class lunode.service.options
---@field dir string      of its data; it is made where its parent is there
---@field listen string   "HOST:PORT", for clients; port 0 lets the kernel choose
---@field redis_listen? string  "HOST:PORT", for clients that speak the Redis protocol
---@field http_listen? string   "HOST:PORT", for clients that speak HTTP with JSON
---@field id? string      of a member of a cluster
---@field cluster? lunode.node.cluster_options  without it, this is all there is of the service
---@field engine? string  what keeps the data: "leveldb" (default), "rocksdb" or "memory"
---@field requirepass? string  the password that clients must give
---@field aclfile? lunode.acl.file  users that are there from the start, in place of those before
---@field tls? lunode.tls_options  clients speak TLS, over each protocol

---A running member of a service.
---@class lunode.service.member
---@field driver lunode.raft.driver
---@field cluster lunode.raft.driver?  the same, where there are other members
---@field machine lunode.service.machine
---@field failed string?   why it had to end
---@field requirepass string?  the password that clients must give; may be changed
---@field refusals lunode.acl.log_entry[]  what users were refused lately
---@field upgrades lunode.service.upgrades
---@field aclfile lunode.acl.file?
---@field awaits_users boolean  the users of that file are not taken yet
---@field copies lunode.node.copies
---@field admin lunode.raft.admin
---@field groups lunode.service.groups?  where it is one of many
---@field calls lunode.service.calls
---@field private timers lunode.service.timers
---@field private servers table[]  one a protocol, the first that of `listen`
local methods = {}
M.methods = methods
local metatable = { __index = methods, __name = "lunode.service.member" }

-- ---------------------------------------------------------------- operations

---What the members run now; where they have not begun, what this one has in its file.
---@return lunode.service
function methods:definition()
  return (self.machine.code or self.upgrades.own).definition
end

local function write_with_id(self, name, args, id, since)
  local ok, payload = pcall(machines.call, name, id, since, args)
  if not ok then
    return nil, errors.definite("EINVAL", ("%s: the arguments cannot be sent on: %s"):format(name, payload))
  end
  return self.calls:commit(id, payload)
end

-- One that has no id yet gets one here. It was known to nobody before, so where it comes late it may come again.
local function write(self, name, args, request)
  if request.id then
    return write_with_id(self, name, args, request.id, request.since)
  end
  local outcome, err
  repeat
    self.number = self.number + 1
    outcome, err = write_with_id(self, name, args, (">i8I8"):pack(self.origin, self.number), outcome and outcome.index
      or self.driver.applied)
  until not (outcome and outcome.err and outcome.err.code == machines.LATE and outcome.err.definite)
  return outcome, err
end

local function read(self, name, args, request)
  if not request.stale then
    local ok, err = self.calls:catch_up()
    if not ok then
      return nil, err
    end
  end
  if self.driver.closed then
    return nil, errors.definite("ECLOSING", "this member has ended")
  end
  return self.machine:look(name, args, self.driver.applied)
end

---Changes users, in a task.
---@param args any[]  as users.words_of_set has them
---@param request lunode.service.request
---@return lunode.service.outcome? outcome
---@return lunode.rpc.error? err
function methods:change_users(args, request)
  return write(self, users.CHANGE, args, request)
end

-- Runs what a spread service has been asked at the group that has the key; without one, at each group.
local function run_spread(self, definition, way, name, args, request)
  local key, err = keyed.key(definition.keys[name], name, args)
  if err then
    return nil, err
  elseif not request.id then -- wherever it is done, it is one request
    self.number = self.number + 1
    request = {
      id = (">i8I8"):pack(self.origin, self.number), since = self.machine:mark(0), stale = request.stale,
    }
  end
  local function run_here()
    return way(self, name, args, request)
  end
  if key and self.groups then
    return self.groups:run(key, name, args, request, run_here)
  elseif key then
    return run_here()
  end
  local outcome
  outcome, err = run_here()
  if err or outcome.err or request.alone then
    return outcome, err
  elseif self.groups then
    return self.groups:run_everywhere(name, args, request, outcome)
  end
  return { index = outcome.index, value = { outcome.value } }
end

local function unknown(self, name)
  local definition, lacking = self:definition(), self.upgrades:lacking(name)
  if lacking then
    return errors.definite("ENOMETHOD", ("%s has no operation %s yet: %s must have the new %s first"):format(
      definition.name, name, lacking, self.upgrades.own.file))
  end
  return errors.definite("ENOMETHOD", ("%s has no operation %s%s"):format(definition.name, name,
    suggest.hint(name, definition.operations)))
end

local function run_whole(self, _, way, name, args, request)
  return way(self, name, args, request)
end

local function run(self, name, args, request)
  if not self.machine.code and self.begun:wait(self.calls.patience) == nil and not self.machine.code then
    return nil, errors.definite("ENOLEADER", "the members have not found together yet")
  elseif name == users.CHANGE then
    local value, err = acl.run(self, args, request)
    local wanted = not err and self.groups and not request.alone and acl.for_all_groups(args)
    if wanted then
      err = self.groups:run_elsewhere(name, wanted)
    end
    return { index = self.driver.applied, value = value, err = err }
  end
  local definition = self:definition()
  local way = definition.write[name] and write or definition.read[name] and read
  if not way then
    return nil, unknown(self, name)
  end
  return (definition.spread and run_spread or run_whole)(self, definition, way, name, args, request)
end

---What a client asks with, beside the operation and its arguments.
---@class lunode.service.request
---@field id? string      16 bytes: the same request is done once
---@field since? integer  with `id`: see done.lua
---@field stale? boolean  of an operation that reads: what is here is enough
---@field caller lunode.service.caller  who asks
---@field follows? boolean it goes itself to the group that has its key
---@field alone? boolean   another group asks: the result of this one is enough

---Runs an operation for a client, in a task.
---@param name string
---@param args any[]  with `n`
---@param request lunode.service.request
---@return lunode.service.outcome? outcome
---@return lunode.rpc.error? err  why there is none; what the operation itself has raised is in the outcome
function methods:invoke(name, args, request)
  -- Users may be changed before there are slots.
  local early = self.groups and (name ~= users.CHANGE or self.groups:is_new()) and self.groups:wait_for_store()
  if early then
    return nil, early
  elseif self.ending then
    return nil, errors.definite("ECLOSING", "this member is ending: ask another one")
  end
  local is_free = name == users.CHANGE and acl.is_for_anybody(args)
  local refusal = access.refusal(self, request.caller, not is_free and name or nil, args)
  if refusal then
    self.count.refused = self.count.refused + 1
    return nil, refusal
  end
  self.active = self.active + 1
  local ok, outcome, err = pcall(run, self, name, args, request)
  self.active, self.count.done = self.active - 1, self.count.done + 1
  if self.ending and self.active == 0 then
    self.ending:resolve()
  end
  if not ok then
    error(outcome, 0)
  elseif err then
    self.count.refused = self.count.refused + 1
  elseif outcome.err then
    self.count.failed = self.count.failed + 1
  end
  return outcome, err
end

---How it is, and what it has done since it started: for people, and for what watches it.
---@return table<string, string|number>
function methods:figures()
  return figures.of_member(self)
end

-- ---------------------------------------------------------------- opening

local function open_driver(self, name, options, talk)
  local given, id = options.cluster, options.id
  if not given then
    given, id = places.alone()
  end
  self.calls = calls.new(places.patience(given), self.machine)
  local ok, err, code = restored.adopt { dir = options.dir, cluster = name, id = id, founders = given.init,
    groups = given.groups }
  if not ok then
    return nil, err, code
  end
  return places.open(given, talk, {
    id = id, cluster = name, dir = options.dir, store = { engine = options.engine },
    machine = {
      attach = function(store)
        self.calls:was_replaced()
        return self.machine:attach(store)
      end,
      apply = function(entry)
        self.machine:apply(entry)
      end,
    },
    on_role = function(role, term, leader)
      if options.cluster then
        logger.info("%s: id=%s role=%s term=%d leader=%s", name, options.id, role, term, leader or "none")
      end
      self.upgrades:look() -- before anything else is proposed
      self.calls:leader_changed(leader)
      self.timers:role_changed(role == "leader")
    end,
    on_failure = function(failure)
      self.failed = failure
      logger.traceback(failure)
      self:close()
    end,
  })
end

-- One for each protocol that is asked for.
local function open_servers(self, options)
  local function add(server, err, code)
    self.servers[#self.servers + 1] = server
    return err, code
  end
  local err, code = add(rpc.serve(options.listen, rpc_methods.new(self), {
    concurrency = CALLS.concurrency, total_concurrency = CALLS.total_concurrency, tls = options.tls,
  }))
  if not err and options.redis_listen then
    err, code = add(require("lunode.service.redis_clients").serve(self, options.redis_listen, options.tls))
  end
  if not err and options.http_listen then
    err, code = add(require("lunode.service.http_clients").serve(self, options.http_listen, options.tls))
  end
  return err, code
end

---@param read_code fun(): lunode.service.code?, string?  what this member's file has now
---@param options lunode.service.options
---@return lunode.service.member?
---@return string? err, lunode.code? code
function M.start(read_code, options)
  local own, err = read_code()
  if not own then
    return nil, err
  end
  local self = setmetatable({
    driver = nil, cluster = nil, groups = nil, machine = nil, calls = nil, timers = nil, servers = {}, upgrades = nil,
    copies = nil, admin = nil, requirepass = nil, refusals = {}, aclfile = options.aclfile, awaits_users = false,
    followed = nil, -- { since, to }: moments to which a continuous backup can go back
    heart = nil, watching = nil, -- timers
    begun = task.event(), -- there is code to run
    origin = loop.random(math.mininteger, math.maxinteger), number = 0, -- of requests that have no id of their own
    active = 0, -- operations under way
    count = { done = 0, failed = 0, refused = 0 }, started = loop.now(),
    ending = nil, -- an event, once it ends: nothing is under way any more
    failed = nil, closed = false,
  }, metatable)
  self.timers = timers.new(self)
  self.machine = machines.new {
    is_ours = function(id)
      return self.calls:is_ours(id)
    end,
    on_done = function(id, outcome)
      self.calls:was_done(id, outcome)
    end,
    on_timer = function(name)
      self.timers:was_run(name)
    end,
    on_code = function(new, failure)
      self.upgrades:was_switched(new, failure)
      self.begun:resolve()
      self.timers:renew()
    end,
  }
  local talk, given = places.parts(), options.cluster and options.cluster.groups
  local code
  if given then
    if not own.definition.spread then
      return nil, NOT_SPREAD:format(own.file), "EINVAL"
    end
    self.groups = require("lunode.service.groups").new(self, given, options.tls)
    self.machine.groups = self.groups
  end
  self.driver, err, code = open_driver(self, own.definition.name, options, talk)
  if not self.driver then
    return nil, err, code
  end
  if given and self.machine.code and not self.machine.code.definition.spread then
    self.driver:close()
    return nil, ("%s: %sstart all members without --topology and --group until they run the new %s, and then with them")
      :format(options.dir, machines.WAS_WHOLE, own.file), "EINVAL"
  end
  self.cluster = options.cluster and self.driver
  self:set_password(options.requirepass)
  self.admin = admin.new(self.driver, function(id)
    return id == self.driver.id and self:client_address() or self.upgrades:client_of(id)
  end)
  self.copies = copies.new(function()
    return self.driver.store
  end, function()
    return 0
  end)
  self.calls.driver, self.upgrades = self.driver, upgrades.new(self.driver, self.machine, read_code, own, function()
    return self:client_address()
  end)
  talk:add(self.admin, "admin")
  talk:add(self.upgrades, "code", "reload")
  talk:add(self.calls, "call")
  self.heart = loop.timer(LOOK, function()
    self.upgrades:look()
  end, LOOK)
  if options.aclfile then
    err = acl.begin(self)
  end
  if err then
    self:close()
    return nil, err, "EINVAL"
  end
  local ok
  ok, err, code = pcall(open_servers, self, options)
  if err then
    self:close()
    return nil, ok and err or err:gsub("^%S+%.lua:%d+: ", ""), ok and code or "EINVAL"
  elseif self.groups then
    self.groups:begin(talk)
  end
  return self
end

---The password that clients must give from now on; nil or "" for none.
---@param password? string
function methods:set_password(password)
  self.requirepass = password ~= "" and password or nil
  self.machine.users:set_password(self.requirepass)
end

---Other certificates for clients that connect from now on. Raises where they cannot be taken.
---@param tls lunode.tls_options
function methods:set_tls(tls)
  for _, server in ipairs(self.servers) do
    server:set_tls(tls)
  end
end

-- ---------------------------------------------------------------- the end

---Takes what is in the script's file whenever that changes, as while one develops.
---@param is_wanted boolean  false: no more
function methods:watch(is_wanted)
  local last
  if self.watching then
    self.watching:close()
  end
  self.watching = is_wanted and loop.timer(WATCH, function()
    local _, err = self.upgrades:read()
    if err and err ~= last then
      logger.error("the old code stays: %s", err)
    end
    last = err
  end, WATCH)
end

---Ends in good order, in a task of its own: takes no more calls, answers those that are under way, and hands the
---leadership over.
function methods:stop()
  if self.ending or self.closed then
    return
  end
  self.ending = task.event()
  for _, server in ipairs(self.servers) do
    (server.stop_listening or server.close)(server)
  end
  task.spawn(function()
    if self.active > 0 and self.ending:wait(GRACE) == nil and self.active > 0 then
      logger.warn("%s: %d calls have not ended in %d s", self:definition().name, self.active, GRACE)
    end
    self.admin:hand_over(function()
      self:close()
    end)
  end)
end

---Ends at once: calls under way are answered as perhaps done.
function methods:close()
  if self.closed then
    return
  end
  self.closed = true
  self.timers:role_changed(false)
  for _, server in ipairs(self.servers) do
    server:close()
  end
  self.heart:close()
  if self.groups then
    self.groups:close()
  end
  self.copies:close()
  self.admin:close()
  if self.watching then
    self.watching:close()
  end
  self.driver:close()
end

---Where the other members say that clients reach it.
---@return string
function methods:client_address()
  local host, port = self:address():match "^%[?(.-)%]?:(%d+)$"
  return places.client_address(self.driver, host, math.tointeger(tonumber(port)))
end

---Where it listens.
---@return string address
function methods:address()
  return self.servers[1]:address()
end

return M
