-- The clients of a prompt: opens them, lists them, and calls them all at once. Each kind is a module with
-- `new(where, options, feed)`, which returns the object that the user gets, and its lunode.repl.link.

local addresses = require "lunode.net.options"
local collections = require "lunode.util.collections"
local feeds = require "lunode.repl.clients.feed"
local inspect = require "lunode.repl.inspect"
local listing = require "lunode.repl.listing"
local loop = require "lunode.loop"
local proxy = require "lunode.repl.clients.proxy"
local redis_urls = require "lunode.redis.url"
local secrets = require "lunode.util.secrets"
local task = require "lunode.task"

local M = {}

local PING_SECONDS = 1
local BROADCAST_SECONDS = 10

---@class lunode.repl.peers
---@field env table?      whose globals are the peers' names
---@field is_simulated boolean?
---@field private session lunode.repl.session?
---@field private print fun(text: string)
---@field private list table[]  { object, link, name, number }
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.peers" }

local KINDS = { listen = "listener", peer = "rpc", redis = "redis", tcp = "tcp", udp = "udp", ws = "ws" }

-- The prompt reads these options itself. The libraries check all others.
local OPTIONS = { name = "string", timeout = "number", password = "string", user = "string" }

local function check_options(options, what)
  if options ~= nil and type(options) ~= "table" then
    error(("%s: options must be a table, such as { timeout = 10 }, got a %s"):format(what, type(options)), 0)
  end
  for name, value in pairs(options or {}) do
    if OPTIONS[name] and (type(value) ~= OPTIONS[name] or value ~= value or name == "timeout" and value <= 0) then
      error(("%s: option '%s' must be a %s%s"):format(what, name, name == "timeout" and "positive " or "",
        OPTIONS[name]), 0)
    end
  end
  return collections.merge({}, options)
end

-- "7000" is a port of this machine.
local function check_address(text, what)
  if type(text) == "number" or type(text) == "string" and text:find "^%d+$" then
    text = ("127.0.0.1:%s"):format(text)
  end
  local ok, host, port = pcall(addresses.address, text, what)
  if not ok then
    error(('%s "HOST:PORT": an address is HOST:PORT, [IPV6]:PORT, unix:/path or a port of this machine, got %s'):format(
      what, inspect.inspect(text)), 0)
  end
  return { address = text, host = host, port = port }
end

local function variable_of(self, entry)
  local best
  for key, value in next, self.env or {} do
    if rawequal(value, entry.object) and type(key) == "string" and key ~= "_" and (not best or key < best) then
      best = key
    end
  end
  return best
end

-- The name that it was given, or else the global that holds it.
local function name_of(self, entry)
  return entry.name or variable_of(self, entry) or entry.number
end

-- Those that are not closed, in the order they were made.
local function open_ones(self)
  local open = {}
  for _, entry in ipairs(self.list) do
    if not entry.link.closed then
      open[#open + 1] = entry
    end
  end
  self.list = open
  return open
end

-- Lists the client that open(feed) returns.
local function add(self, what, entry, open)
  local feed = feeds.new(self.print, self.session, function()
    return ("%s %s"):format(what, inspect.escape(name_of(self, entry)))
  end)
  feed.is_simulated = self.is_simulated
  function feed.variable()
    return variable_of(self, entry)
  end
  function feed.adopt(number, open_accepted)
    add(self, "tcp", { number = ("%s[%d]"):format(name_of(self, entry), number) }, function(accepted)
      accepted.owner = feed
      return open_accepted(accepted)
    end)
  end
  entry.object, entry.link = open(feed)
  feed.link = entry.link
  open_ones(self)
  self.list[#self.list + 1] = entry
end

-- After `listen("7000"):talk()`, no variable has the listener, so nobody else could free its port.
local function close_forgotten_listener(self, where)
  for _, entry in ipairs(open_ones(self)) do
    local link = entry.link
    if link.has_waited and link.where.address == where.address and name_of(self, entry) == entry.number then
      link.close()
    end
  end
end

local function make(self, what, address, options)
  options = check_options(options, what)
  local where = address
  if what == "redis" and redis_urls.is_url(address) then
    where, options = proxy.attempt(redis_urls.parse, address, options, what)
  elseif what ~= "ws" then
    where = check_address(address, what)
  end
  if secrets.on_sent then
    secrets.on_sent { address = address, options = options }
  end
  if what == "listen" then
    close_forgotten_listener(self, where)
  end
  local entry = { name = options.name, number = ("#%d"):format(self.made + 1) }
  options.name = nil
  add(self, what, entry, function(feed)
    return proxy.attempt(require("lunode.repl.clients." .. KINDS[what]).new, where, options, feed)
  end)
  self.made = self.made + 1
  return entry.object
end

-- ---------------------------------------------------------------- tables

local function print_table(self, rows)
  for _, row in ipairs(rows) do
    for i, cell in ipairs(row) do
      row[i] = inspect.escape(cell)
    end
  end
  for _, line in ipairs(listing.align(rows, {})) do
    self.print(line .. "\n")
  end
end

local function milliseconds(seconds)
  return ("%.2f ms"):format(seconds * 1000)
end

-- fn(entry) for each, at the same time: { ok, result…, seconds = } in their order; nil where it takes too long.
local function for_each(entries, seconds, fn)
  local outcomes, tasks = {}, {}
  for i, entry in ipairs(entries) do
    tasks[i] = task.spawn(function()
      local started = loop.time()
      local outcome = table.pack(pcall(fn, entry))
      outcome.seconds = loop.time() - started
      outcomes[i] = outcome
    end)
  end
  local ok, err = pcall(task.wait_all, tasks, seconds)
  for _, running in ipairs(tasks) do
    running:cancel()
  end
  if not ok then
    error(err, 0)
  end
  return outcomes
end

local function print_peers(self)
  local entries = open_ones(self)
  if #entries == 0 then
    return self.print 'no peers; connect with redis "HOST:PORT", peer "HOST:PORT" or tcp "HOST:PORT"\n'
  end
  local outcomes = for_each(entries, PING_SECONDS, function(entry)
    return entry.link.ping()
  end)
  local rows = { { "NAME", "KIND", "ADDRESS", "STATE", "LATENCY" } }
  for i, entry in ipairs(entries) do
    local outcome, link = outcomes[i], entry.link
    local latency = outcome and outcome[1] and outcome[2]
    rows[i + 1] = {
      name_of(self, entry), link.kind, link.address, proxy.state(link), latency and milliseconds(latency) or "-",
    }
  end
  print_table(self, rows)
end

-- What `broadcast` gives has been printed: the prompt does not print it again.
local answers_metatable = { __name = "answers", __printed = true }

-- What one call has come to: its first value; or nil and why there is none.
local function answer_of(outcome)
  if not outcome then
    return nil, ("did not finish within %d s"):format(BROADCAST_SECONDS)
  elseif not outcome[1] then
    return nil, type(outcome[2]) == "string" and outcome[2]:match "^[^\n]*" or inspect.inspect(outcome[2])
  end
  return outcome[2], outcome[2] == nil and outcome[3] or nil
end

local function broadcast(self, fn)
  if type(fn) ~= "function" then
    error("broadcast: expected a function, as in broadcast(function(p) return p:ping() end)", 0)
  end
  local entries = open_ones(self)
  local outcomes = for_each(entries, BROADCAST_SECONDS, function(entry)
    return fn(entry.object, name_of(self, entry))
  end)
  local rows = { { "NAME", "TIME", "RESULT" } }
  local answers, errors = setmetatable({}, answers_metatable), nil
  for i, entry in ipairs(entries) do
    local outcome, name = outcomes[i], name_of(self, entry)
    local answer, err = answer_of(outcome)
    answers[name] = answer
    if err ~= nil then
      errors = errors or setmetatable({}, answers_metatable)
      errors[name] = err
    end
    local text = outcome and outcome[1]
        and inspect.results(table.pack(table.unpack(outcome, 2, outcome.n)), { size = 1000, width = math.huge })
      or "error: " .. err
    rows[i + 1] = { name, outcome and milliseconds(outcome.seconds) or "-", text }
  end
  print_table(self, rows)
  if errors then
    return answers, errors
  end
  return answers
end

-- ---------------------------------------------------------------- for sessions

local function constructor(self, what)
  return function(address, options)
    return make(self, what, address, options)
  end
end

---What a session has at hand.
---@return table<string, function>
function methods:objects()
  local objects = {}
  for _, what in ipairs { "peer", "redis", "tcp", "udp" } do
    objects[what] = constructor(self, what)
  end
  function objects.peers()
    print_peers(self)
  end
  function objects.broadcast(fn)
    return broadcast(self, fn)
  end
  return objects
end

---Connects the clients to the session that has their `objects`, and adds the names that yield to a script's.
---@param session lunode.repl.session
function methods:join(session)
  self.session, self.env = session, session.env
  session:offer("listen", constructor(self, "listen"))
  session:offer("ws", constructor(self, "ws"))
end

---Closes them all.
function methods:close()
  for _, entry in ipairs(self.list) do
    entry.link.close()
  end
  self.list = {}
end

---@param print_text? fun(text: string)  where tables and lost connections are told (default: the standard output)
---@return lunode.repl.peers
function M.new(print_text)
  return setmetatable({
    env = nil,
    session = nil,
    print = print_text or function(text)
      io.stdout:write(text)
    end,
    list = {},
    made = 0,
  }, metatable)
end

return M
