-- `peer` at the prompt: a lunode.rpc.peer whose remote methods are methods, with errors that are raised, and lost
-- connections reported. Tab and peers() ask on a connection of their own.

local login = require "lunode.rpc.login"
local loop = require "lunode.loop"
local peers = require "lunode.rpc.peer"
local proxy = require "lunode.repl.clients.proxy"

local M = {}

local MIN_PING = 0.1 -- seconds

local own = {}

local function sign_in(link)
  return link.as and login.sign_in(link.client, link.as)
end

local function raise(result, err)
  if err then
    error(err, 0)
  end
  return result
end

local function call(link, name, ...)
  raise(nil, sign_in(link))
  return link.client:call(name, table.pack(...)) -- with its holes
end

function own.call(link, name, ...)
  if type(name) ~= "string" or name == "" then
    error('call: expected a method name, as in n:call("ping")', 0)
  end
  return raise(call(link, name, ...))
end

function own.notify(link, name, ...)
  raise(nil, sign_in(link))
  raise(link.client:notify(name, table.pack(...)))
end

-- The library's other methods have common names, so a remote method of the same name goes first.
local LIBRARY = { open = true, state = true, stats = true }

local function other(link, name, ...)
  local result, err = call(link, name, ...)
  if err and err.code == "ENOMETHOD" and LIBRARY[name] then
    return raise(proxy.attempt(link.client[name], link.client, ...))
  end
  return raise(result, err)
end

local function open_second(link, timeout)
  local options = link.options
  return peers.new(link.address, {
    timeout = timeout or options.timeout, tls = options.tls, source = options.source, plain = options.plain,
  })
end

-- Lunode's servers tell their methods, and so does Neovim; others may not.
local function method_names(link)
  if link.names then
    return link.names
  end
  local second <close> = open_second(link)
  if link.as then
    login.sign_in(second, link.as) -- if it fails, so does the next call
  end
  local names = second:call "$/methods"
  if type(names) ~= "table" then
    names = {}
    local info = second:call "nvim_get_api_info"
    local functions = type(info) == "table" and type(info[2]) == "table" and info[2].functions
    for _, entry in ipairs(type(functions) == "table" and functions or {}) do
      names[#names + 1] = type(entry) == "table" and entry.name or nil
    end
  end
  link.names = #names > 0 and names or nil
  return names
end

local new_object = proxy.type("peer", "n", own, { other = other, names = method_names })

local function on_state(link, state, err)
  if state == "waiting" and link.connected then
    link.connected, link.names = false, nil
    link.feed:tell(("the connection was lost: %s; connecting again"):format(err or "it was closed"))
  elseif state == "connected" then
    if link.lost then
      link.feed:tell "connected again"
    end
    link.connected, link.lost = true, true
  end
end

-- Any answer is a sign of life: whoever is not one of ours says that there is no such method.
local function ping(peer)
  local started = loop.time()
  local _, err = peer:call "$/ping"
  if err and (peer:state() ~= "connected" or err.code == "ETIMEDOUT") then
    error(err, 0)
  end
  return loop.time() - started
end

local function connect(link)
  local deadline = loop.clock() + link.timeout
  if link.feed.is_simulated then
    ping(link.client) -- the sessions that released versions have saved count on the events of this call
  elseif not peers.connect(link.client) then
    local second <close> = open_second(link, math.max(deadline - loop.clock(), MIN_PING))
    ping(second) -- for the cause
  end
  raise(nil, sign_in(link))
end

-- A server without users refuses the method, not the password, and needs no login.
local function caller(options)
  return { introduce = function(peer)
    local err = login.send_password(peer, options)
    if err and err.code ~= "ENOMETHOD" and err.code ~= "EHANDLER" then
      return err
    end
  end }
end

---@param where lunode.repl.where
---@param options table  `user`, `password`, and those of rpc.peer
---@param feed lunode.repl.feed
---@return table object, lunode.repl.link link
function M.new(where, options, feed)
  local link = proxy.link("rpc", where, options, feed)
  link.as = (options.user or options.password) and caller(options)
  link.options.timeout, link.options.user, link.options.password = options.timeout, nil, nil
  if options.on_state and type(options.on_state) ~= "function" then
    error("peer: option 'on_state' must be a function", 0)
  end
  function link.options.on_state(peer, state, err)
    on_state(link, state, err)
    if options.on_state then
      options.on_state(peer, state, err)
    end
  end
  link.client = peers.new(where.address, link.options)
  function link.state()
    return link.client:state()
  end
  function link.ping()
    local second <close> = open_second(link)
    peers.connect(second)
    return ping(second)
  end
  function link.release()
    link.connected = false
    link.client:close()
  end
  local ok, err = pcall(connect, link)
  if not ok then
    link.close()
    error(err, 0)
  elseif link.client.conn then
    feed:certificate(link.client.conn)
  end
  return new_object(link), link
end

return M
