-- Keys of all types and encodings, and a way to compare the keys of two servers. For the specs of the RDB format.
-- A server is a function that sends a command and returns its decoded reply.

local M = {}

local FAR = 4000000000000 -- milliseconds since the epoch
local MAX_ID = "18446744073709551615"

---@param client spec.redis.client
---@return function
function M.server(client)
  return function(...)
    return client:call(...)
  end
end

local function many(head, count, item)
  for i = 1, count do
    for _, word in ipairs { item(i) } do
      head[#head + 1] = word
    end
  end
  return head
end

local function streams(list)
  local function add(...)
    list[#list + 1] = { ... }
  end
  for i = 1, 205 do -- three nodes, in which fields and the halves of the ids vary
    add("XADD", "stream", ("%d-%d"):format(i * i * i, 1000 - i), i % 7 == 0 and "other" or "n", i - 100, "text", "")
  end
  add("XADD", "stream", MAX_ID .. "-" .. MAX_ID, "f", ("x"):rep(5000), "f", ("y"):rep(200))
  add("XGROUP", "CREATE", "stream", "readers", 0)
  add("XGROUP", "CREATE", "stream", "idle", "$")
  add("XGROUP", "CREATECONSUMER", "stream", "idle", "carl")
  add("XREADGROUP", "GROUP", "readers", "bob", "COUNT", 3, "STREAMS", "stream", ">")
  add("XREADGROUP", "GROUP", "readers", "ann", "COUNT", 3, "STREAMS", "stream", ">")
  add("XCLAIM", "stream", "readers", "ann", 0, "8-998", "RETRYCOUNT", 70000)
  add("XTRIM", "stream", "MAXLEN", 205) -- the first entry stays pending
  add("XDEL", "stream", "64-996")
  add("XADD", "emptied", "5-5", "f", "v")
  add("XTRIM", "emptied", "MAXLEN", 0)
  add("XGROUP", "CREATE", "never used", "group", "$", "MKSTREAM")
  return list
end

---Fills the selected database.
---@param server function
function M.fill(server)
  for _, command in ipairs(streams {
    { "SET", "", "" }, { "SET", "number", -70000 }, { "SET", "not a number", "007" },
    { "SET", "text\0\xFF", ("hello world "):rep(4000), "PXAT", FAR }, { "PFADD", "estimate", "a", "b" },
    { "RPUSH", "list", 1, -5, 4000, -70000, 1 << 30, math.mininteger, "", ("x"):rep(100), ("y"):rep(20000) },
    { "SADD", "integers", 1, -2, 70000 }, { "SADD", "set", 1, "a", "" }, { "HSET", "hash", "a", 1, "", "" },
    { "ZADD", "zset", "-inf", "a", 1.5, "b", 3, 7, "inf", "d", "1e300", "", "-5e-324", "e" },
    { "PEXPIREAT", "zset", FAR + 1 },
    many({ "RPUSH", "long list" }, 1100, function(i) return "element " .. i end),
    many({ "SADD", "long set" }, 1024, function(i) return "member " .. i end),
    many({ "HSET", "long hash" }, 1100, function(i) return "field " .. i, i end),
    many({ "ZADD", "long zset" }, 1100, function(i) return ("%.17g"):format(i // 2 / 7), "member " .. i end),
  }) do
    for i, word in ipairs(command) do
      command[i] = tostring(word)
    end
    local reply = server(table.unpack(command))
    assert(type(reply) ~= "table" or not reply.err, type(reply) == "table" and reply.err)
  end
end

local function as_map(list)
  local map = {}
  for i = 1, #list, 2 do
    map[list[i]] = list[i + 1]
  end
  return map
end

local READ = {}

function READ.string(server, key)
  return server("GET", key)
end

function READ.list(server, key)
  return server("LRANGE", key, "0", "-1")
end

function READ.set(server, key)
  local members = server("SMEMBERS", key)
  table.sort(members)
  return members
end

function READ.hash(server, key)
  return as_map(server("HGETALL", key))
end

function READ.zset(server, key)
  local list = server("ZRANGE", key, "0", "-1", "WITHSCORES")
  for i = 2, #list, 2 do
    list[i] = tonumber(list[i]) or list[i] -- versions differ in the number of digits
  end
  return list
end

-- Only what all versions report, and report alike.
function READ.stream(server, key)
  local info, groups = as_map(server("XINFO", "STREAM", key, "FULL", "COUNT", "0")), {}
  for i, list in ipairs(info.groups) do
    local group, consumers = as_map(list), {}
    for k, consumer in ipairs(group.consumers) do
      consumer = as_map(consumer)
      consumers[k] = { consumer.name, consumer["seen-time"], consumer.pending }
    end
    groups[i] = { group.name, group["last-delivered-id"], group["entries-read"], group.pending, consumers }
  end
  return {
    info.length, info["last-generated-id"], info["max-deleted-entry-id"], info["entries-added"],
    info["recorded-first-entry-id"], info.entries, groups, server("XREVRANGE", key, "+", "-"),
  }
end

---@param server function
---@param key string
---@return table  the type and the value
function M.value(server, key)
  local type = server("TYPE", key)
  type = type.ok or type
  return { type, READ[type] and READ[type](server, key) }
end

---Returns the values and expiry times of the selected database.
---@param server function
---@return table<string, table>
function M.contents(server)
  local all = {}
  for _, key in ipairs(server("KEYS", "*")) do
    all[key] = { M.value(server, key), server("PEXPIRETIME", key) }
  end
  return all
end

return M
