-- A Redis server to poke: an object whose methods are its commands. What it speaks is lunode.redis.link's; here it is
-- for people: what goes wrong is raised, and what comes unasked is printed.

local inspect = require "lunode.repl.inspect"
local links = require "lunode.redis.link"
local proxy = require "lunode.repl.proxy"
local resp = require "lunode.resp"

local M = {}

local function check_arguments(name, ...)
  local words = table.pack(...)
  for i = 1, words.n do
    local value = words[i]
    if math.type(value) == "integer" then
      words[i] = ("%d"):format(value)
    elseif type(value) == "number" then
      words[i] = links.format_float(value)
    elseif type(value) ~= "string" then
      error(("%s: argument %d is a %s; commands take strings and numbers"):format(name, i, type(value)), 0)
    end
  end
  return words
end

-- Sends a command and waits for its reply.
local function call(link, name, ...)
  local words = check_arguments(name, ...)
  local replies, err = link.connection:ask { { name, n = words.n + 1, table.unpack(words, 1, words.n) } }
  if not replies then
    error(err, 0)
  end
  local value = replies[1]
  if type(value) == "table" and value.err then
    error(value.err, 0)
  elseif value == resp.null then
    return nil
  end
  return links.to_lua(value)
end

local own = {}

---@param name string
function own.call(link, name, ...)
  if type(name) ~= "string" or name == "" then
    error("call: expected a command name, as in r:call(\"GET\", \"key\")", 0)
  end
  return call(link, name, ...)
end

function own.close(link)
  link.close()
end

local function commands(link)
  if not link.names then
    local names = {}
    for _, entry in ipairs(call(link, "COMMAND")) do
      local name = type(entry) == "table" and entry[1]
      if type(name) == "string" and name:find "^[%a_][%w_]*$" then
        names[#names + 1] = name:lower()
      end
    end
    link.names = names
  end
  return link.names
end

local new_object = proxy.type("redis", "r", own, commands)

---@param where { address: string, host: string, port: integer? }
---@param options { timeout: number?, user: string?, password: string?, tls: true|lunode.tls_options|nil }
---@param tell fun(format: string, ...: any)
---@return table? peer, table|string link_or_err, lunode.code? code
function M.open(where, options, tell)
  local connection = links.new(where, options, {
    tell = tell,
    on_push = function(value)
      tell("%s", inspect.inspect(value, { size = 2000, width = math.huge }))
    end,
  })
  local link = { kind = "redis", address = where.address, connection = connection, names = nil, closed = false }
  function link.state()
    return connection.status
  end
  function link.ping()
    pcall(call, link, "PING") -- an error, of one who wants a password, is an answer, too
    return connection.status == "connected" and connection.latency or error("not connected", 0)
  end
  function link.close()
    link.closed = true
    connection:close()
  end
  local connected = connection.settled:wait(connection.timeout)
  if not connected or connection.refused then
    local why = connection.refused
      or ("cannot connect to %s: %s"):format(where.address, connection.trouble or "timed out")
    link.close()
    return nil, why, connection.code or not connection.refused and connection.trouble and "ECONNRESET" or nil
  end
  return new_object(link), link
end

---As `open`, but raises its error.
function M.new(...)
  local peer, link = M.open(...)
  return peer or error(link, 0), link
end

return M
