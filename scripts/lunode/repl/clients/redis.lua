-- `redis` at the prompt: a lunode.redis client with errors that are raised, and pushes that are printed. Tab and
-- peers() ask on a connection of their own, because the user's may be inside MULTI.

local addresses = require "lunode.net.options"
local clients = require "lunode.redis.client"
local collections = require "lunode.util.collections"
local proxy = require "lunode.repl.clients.proxy"

local M = {}

-- The prompt has checked `timeout`, and allows math.huge.
local OPTIONS = collections.merge({}, clients.OPTIONS)
OPTIONS.timeout = { "anything", clients.OPTIONS.timeout[2] }

local own = {}

local function ask(client, method, ...)
  local reply, err = proxy.attempt(client[method], client, ...)
  if err then
    error(err, 0)
  end
  return reply
end

---@param name string
function own.call(link, name, ...)
  if type(name) ~= "string" or name == "" then
    error("call: expected a command name, as in r:call(\"GET\", \"key\")", 0)
  end
  return ask(link.client, "call", name, ...)
end

-- The library's methods have the names of commands, which a server may have too. No command takes a function or a
-- table, so the arguments decide.
local function is_library_call(client, name, first, second)
  if name == "pipeline" then
    return type(first) == "table"
  elseif name == "send" then
    return type(first) == "function"
  elseif name == "subscribe" or name == "psubscribe" then
    return type(second) == "function"
  end
  local kind = name == "unsubscribe" and "message" or name == "punsubscribe" and "pmessage"
  return kind and second == nil and client.handlers[("%s %s"):format(kind, first)] ~= nil
end

local function other(link, name, ...)
  if not is_library_call(link.client, name, ...) then
    return own.call(link, name, ...)
  elseif name == "send" then
    return link.client:send(...)
  end
  return ask(link.client, name, ...)
end

-- The connection to the address that the user gave, or to the node of a cluster that has replaced it.
local function home_of(client)
  local server = client.server
  return server.links and server.links[server.home] or server
end

local function nothing() end

-- Unless it is for a cluster, the client gives up if its first connection fails.
local function new_client(where, options, observer)
  local checked = addresses.check(options, OPTIONS, "redis")
  checked.persistent = checked.cluster
  return clients.new(where, checked, observer)
end

local function open_second(link)
  local home, options = home_of(link.client), link.options
  local settings = home.session.settings -- they follow AUTH
  return new_client(home, {
    timeout = link.timeout, tls = options.tls, source = options.source, user = settings.user,
    password = settings.password,
  }, { tell = nothing, on_push = nothing })
end

local function commands(link)
  if not link.names then
    local second <close> = open_second(link)
    local names = { "pipeline", "send" }
    for _, entry in ipairs(ask(second, "call", "COMMAND")) do
      local name = type(entry) == "table" and entry[1]
      if type(name) == "string" and name:find "^[%a_][%w_]*$" then
        names[#names + 1] = name:lower()
      end
    end
    link.names = names
  end
  return link.names
end

local new_object = proxy.type("redis", "r", own, { other = other, names = commands })

---@param where lunode.repl.where
---@param options table  those of redis.connect
---@param feed lunode.repl.feed?  (default: nothing is printed)
---@return table? peer, lunode.repl.link|string link_or_err, lunode.code? code
function M.open(where, options, feed)
  local link = proxy.link("redis", where, options, feed)
  link.client = new_client(where, options, {
    tell = feed and function(format, ...)
      feed:tell(format:format(...))
    end or nothing,
    on_push = feed and function(value)
      feed:push(value)
    end or nothing,
  })
  function link.state()
    return home_of(link.client).status
  end
  function link.ping()
    local second <close> = open_second(link)
    second:ping() -- an error, of a server that wants a password, is an answer too
    return second.server.latency
  end
  function link.release()
    link.client.server:close()
  end
  local connection = home_of(link.client)
  local connected = connection.settled:wait(connection.timeout)
  if not connected or connection.refused then
    local why = connection.refused
      or ("cannot connect to %s: %s"):format(where.address, connection.trouble or "timed out")
    link.close()
    return nil, why, connection.code or not connection.refused and connection.trouble and "ECONNRESET" or nil
  elseif feed then
    feed:certificate(connection.conn)
  end
  return new_object(link), link
end

---As `open`, but raises its error.
function M.new(...)
  local peer, link = M.open(...)
  return peer or error(link, 0), link
end

return M
