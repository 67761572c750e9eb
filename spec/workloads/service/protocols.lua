-- Sessions on each client protocol, behind one interface. Runs in the clients' node.
--
--   session.call(name, args, { key, stale })   → result, or nil and { code, message, definite }
--   session.transaction(steps)                 → a list of results, or nil and the error; where the protocol has it
--   session.pipeline(steps)                    → a list of { result, error }; where the protocol has it

local http = require "lunode.http"
local json = require "lunode.json"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local redis = require "lunode.redis"
local resp = require "lunode.resp"
local rpc = require "lunode.rpc"
local service = require "lunode.service"

local M = {}

local function lost(message)
  return { code = "ELOST", message = tostring(message), definite = false }
end

local function add_transaction(session)
  function session.transaction(steps)
    return session.call("service.transaction", steps, {})
  end
  return session
end

---Our own client, which fails over between the hosts and retries with request ids.
function M.client(hosts, timeout, user)
  local addresses = {}
  for i, host in ipairs(hosts) do
    addresses[i] = host .. ":7000"
  end
  local client = service.connect(addresses, { timeout = timeout, user = user, password = user })
  return add_transaction {
    has_tables = true, has_stale = true, is_multiplexed = true, client = client,
    call = function(name, args, options)
      return client:call(name, args, options)
    end,
    close = function()
      client:close()
    end,
  }
end

function M.rpc(hosts, timeout, user)
  -- A call with another timeout than its peer's follows a notification, so it is never admitted with earlier calls.
  local peer = rpc.peer(hosts[1] .. ":7000", { timeout = loop.random(1, 4) > 1 and timeout or nil })
  return add_transaction {
    has_tables = true, is_multiplexed = true,
    call = function(name, args, options)
      if options.key then
        name, args = "service.once", { options.key, name, table.unpack(args) }
      end
      local result, err = require("lunode.service.client").ask(peer, { user = user, password = user }, name, args, {
        timeout = timeout,
      })
      return result ~= msgpack.null and result or nil, err
    end,
    close = function()
      peer:close()
    end,
  }
end

function M.http(hosts, timeout, user)
  return add_transaction {
    has_tables = true,
    call = function(name, args, options)
      local response, err = http.request("POST", ("http://%s/%s"):format(hosts[1], name), {
        body = json.encode(args), timeout = timeout, headers = {
          ["Idempotency-Key"] = options.key,
          Authorization = user and "Basic " .. require("lunode.base64").encode(user .. ":" .. user),
        },
      })
      if not response then
        return nil, lost(err)
      end
      local body = json.decode(response.body)
      if response.status ~= 200 then
        return nil, body or lost(response.body)
      end
      return body ~= json.null and body or nil
    end,
    close = function() end,
  }
end

local function outcome_of(reply)
  if type(reply) == "table" and reply.err then
    local code = reply.err:match "^EXECABORT no operation.-: (%u+)" or reply.err:match "^%u+"
    return nil, { code = code, message = reply.err, definite = not reply.err:find "%(it may have been executed%)$" }
  end
  return reply ~= resp.null and reply or nil
end

function M.redis(hosts, timeout, user)
  local client = redis.connect(hosts[1] .. ":6379", { timeout = timeout, user = user, password = user })
  local is_readonly = false -- the client restores READONLY if a connection is lost before READWRITE is answered
  local function send(commands)
    if is_readonly then
      local replies, err = client:pipeline { { "READWRITE" } }
      if not replies then
        return nil, err
      end
      is_readonly = false
    end
    return client:pipeline(commands)
  end
  local function last_outcome(commands)
    local replies, err = send(commands)
    if not replies then
      return nil, lost(err)
    end
    return outcome_of(replies[#commands])
  end
  return {
    has_stale = true,
    call = function(name, args, options)
      local words = options.key and { "ONCE", options.key, name, table.unpack(args) } or { name, table.unpack(args) }
      if not options.stale then
        return last_outcome { words }
      end
      local replies, err = client:pipeline { { "READONLY" }, words, { "READWRITE" } }
      is_readonly = not replies
      if not replies then
        return nil, lost(err)
      end
      return outcome_of(replies[2])
    end,
    transaction = function(steps)
      local commands = table.move(steps, 1, #steps, 2, { { "MULTI" } })
      commands[#commands + 1] = { "EXEC" }
      return last_outcome(commands)
    end,
    pipeline = function(steps)
      local replies, err = send(steps)
      local outcomes = {}
      for i = 1, #steps do
        outcomes[i] = replies and { outcome_of(replies[i]) } or { nil, lost(err) }
      end
      return outcomes
    end,
    close = function()
      client:close()
    end,
  }
end

-- ---------------------------------------------------------------- watches
--
-- Each passes batches to `take` until that returns false, and returns the error if one ends it earlier.

function M.watch_by_client(hosts, prefix, options, take)
  local session = M.client(hosts, 2)
  local _ <close> = session.client
  local watch, err = session.client:watch(prefix, options)
  while watch do
    local batch, failure = watch:next()
    if not batch or not take(batch) then
      return failure
    end
  end
  return err
end

function M.watch_by_events(hosts, prefix, options, take)
  local url = ("http://%s/service.watch?prefix=%s%s"):format(hosts[1], prefix,
    options.key and "&key=" .. options.key or "")
  local response <close>, err = http.get(url, {
    headers = { ["Last-Event-ID"] = options.after }, stream = true, timeout = loop.random(1, 4), max_body = 1 << 30,
  })
  local text = ""
  while response do
    local piece = response:read()
    if not piece then
      return response.status ~= 200 and json.decode(text) or lost "the stream has ended"
    end
    text = text .. piece
    for event, rest in function() return text:match "^(.-\n)\n(.*)$" end do
      local data = event:match "data: ([^\n]*)"
      text = rest
      if event:find "event: failure\n" then
        return json.decode(data)
      elseif not take(data and json.decode(data) or { cursor = event:match "^id: (%S+)", changes = {} }) then
        return
      end
    end
  end
  return lost(err)
end

return M
