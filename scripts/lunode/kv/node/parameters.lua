-- The parameters of CONFIG that this node acts on, under Redis's names. Those that mean nothing to it are in
-- kept_parameters.lua.
local collections = require "lunode.util.collections"
local eviction = require "lunode.kv.node.eviction"
local client_limits = require "lunode.kv.node.limits"
local kept = require "lunode.kv.node.kept_parameters"
local keys = require "lunode.kv.keys"
local kinds = require "lunode.kv.node.parameter_kinds"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local notify = require "lunode.kv.node.notify"
local numbers = require "lunode.kv.numbers"
local sorted = require "lunode.sorted"

local fixed, integer, one_of, setting, yes_no = kinds.fixed, kinds.integer, kinds.one_of, kinds.setting, kinds.yes_no

local M = {}

-- ---- output limits

local CLASS_NAMES = { normal = "normal", slave = "slave", replica = "slave", pubsub = "pubsub" }
local CLASSES = { "normal", "slave", "pubsub" }

-- The limits that a text gives; or (nil, what is wrong).
local function parse_limits(text)
  local words, limits = {}, {}
  for word in text:gmatch("%S+") do
    words[#words + 1] = word
  end
  if #words % 4 ~= 0 then
    return nil, "Wrong number of arguments in buffer limit configuration."
  end
  for i = 1, #words, 4 do
    local class = CLASS_NAMES[words[i]:lower()]
    if not class then
      return nil, "Invalid client class specified in buffer limit configuration."
    end
    local hard, soft = kinds.parse_bytes(words[i + 1]), kinds.parse_bytes(words[i + 2])
    local seconds = numbers.parse(words[i + 3])
    if not (hard and soft and seconds and seconds >= 0) then
      return nil, "Error in hard, soft or soft_seconds setting in buffer limit configuration."
    end
    limits[class] = { hard = hard, soft = soft, seconds = seconds }
  end
  return limits
end

-- Bytes, or a part of the machine's memory.
local client_memory = {
  get = function(node)
    return node.settings.maxmemory_clients
  end,
  fault = function(text)
    return not (text:find "^%d+%%$" or kinds.parse_bytes(text)) and "argument must be a memory or percent value" or nil
  end,
  set = function(node, text)
    local settings, bytes = node.settings, kinds.parse_bytes(text)
    settings.maxmemory_clients = bytes and tostring(bytes) or text
    node.client_memory:set_limit(bytes
      or loop.process().system_memory // 100 * math.min(tonumber(text:match "%d+"), 100))
  end,
}

local output_limits = {
  get = function(node)
    local words = {}
    for _, class in ipairs(CLASSES) do
      local limit = node.channels.limits[class]
      words[#words + 1] = ("%s %d %d %d"):format(class, limit.hard, limit.soft, limit.seconds)
    end
    return table.concat(words, " ")
  end,
  fault = function(text)
    local _, fault = parse_limits(text)
    return fault
  end,
  set = function(node, text)
    collections.merge(node.channels.limits, parse_limits(text))
    for _, session in ipairs(node:list_sessions()) do
      node.channels:set_limit(session)
    end
  end,
}

-- ---- connections

---What `tcp-keepalive` is to a connection: as in Redis, a third of it between probes, and three of them.
---@param seconds integer  0: off
---@return table|false
function M.keepalive(seconds)
  local idle = math.min(seconds, 32767) -- Linux takes no more
  return idle > 0 and { idle = idle, interval = math.max(idle // 3, 1), count = 3 } or false
end

-- ---- the rest

local LEVELS = { debug = "debug", verbose = "debug", notice = "info", warning = "warn" }
local LEVEL_NAMES = { debug = "debug", info = "notice", warn = "warning", error = "warning" }

local notifications = {
  get = function(node)
    return notify.text(node.notify_classes)
  end,
  fault = function(text)
    return not notify.parse(text) and "Invalid event class character. Use 'Ag$lshzxeKEtmdn'." or nil
  end,
  set = function(node, text)
    notify.set(node, notify.parse(text))
  end,
}

local password = {
  get = function(node)
    return node.requirepass or ""
  end,
  fault = function() end,
  set = function(node, text)
    node:set_password(text, true)
  end,
}

local master_name = {
  fault = function(text)
    return not text:find "^[!-~]+$" and "argument must be a name without spaces or special characters" or nil
  end,
}
master_name.get, master_name.set = setting("sentinel_master_name", "mymaster")

local maxclients = integer(1, 4294967295, function(node)
  return node.maxclients
end, function(node, n)
  node.maxclients = n
end)
local maxclients_fault = maxclients.fault
function maxclients.fault(text)
  local fault, most = maxclients_fault(text), client_limits.most_clients()
  return fault or numbers.parse(text) > most
    and ("The operating system is not able to handle the specified number of clients, try with %d"):format(most) or nil
end

-- A setting that says how closely commands are timed.
local function timing_setting(name)
  local get, set = setting(name)
  return get, function(node, value)
    set(node, value)
    node.timing:update()
  end
end

local MOST = math.maxinteger

-- A setting that says which keys may go.
local function evicting(name, default)
  local get, set = setting(name, default)
  return get, function(node, value)
    set(node, value)
    eviction.update(node)
  end
end

local POLICIES = {
  "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl", "allkeys-lru", "allkeys-lfu", "allkeys-random",
  "noeviction",
}

M.parameters = {
  ["acllog-max-len"] = integer(0, MOST, setting "acllog_length"),
  appendfsync = one_of({ "everysec", "always", "no" }, function(node)
    return node.replica.sync
  end, function(node, word)
    node.writes:set_sync(word)
  end),
  maxclients = maxclients,
  requirepass = password,
  ["client-output-buffer-limit"] = output_limits,
  ["latency-monitor-threshold"] = integer(0, MOST, timing_setting "latency_threshold"),
  ["latency-tracking"] = yes_no(setting "latency_tracking"),
  maxmemory = kinds.bytes(0, evicting("maxmemory", 0)),
  ["maxmemory-clients"] = client_memory,
  ["maxmemory-policy"] = one_of(POLICIES, evicting("maxmemory-policy", "noeviction")),
  ["maxmemory-samples"] = integer(1, 2147483647, evicting("maxmemory-samples", 5)),
  ["notify-keyspace-events"] = notifications,
  ["protected-mode"] = yes_no(setting "protected"),
  ["sentinel-master-name"] = master_name,
  ["slowlog-log-slower-than"] = integer(-1, MOST, timing_setting "slower_than"),
  ["slowlog-max-len"] = integer(0, MOST, setting "slowlog_length"),
  ["tcp-keepalive"] = integer(0, 2147483647, function(node)
    return node.settings.keepalive
  end, function(node, n)
    node.settings.keepalive = n
    for _, session in ipairs(node:list_sessions()) do
      session.conn:set { keepalive = M.keepalive(n) }
    end
  end),
  ["tracking-table-max-keys"] = integer(0, MOST, setting "tracked_keys"),
  timeout = integer(0, 2147483647, function(node)
    return node.settings.timeout
  end, function(node, n)
    node:set_timeout(n)
  end),
  loglevel = one_of({ "debug", "verbose", "notice", "warning" }, function(node)
    local named = node.settings.loglevel
    return LEVELS[named] == logger.level and named or LEVEL_NAMES[logger.level]
  end, function(node, word)
    node.settings.loglevel, logger.level = word, LEVELS[word]
  end),

  aclfile = fixed(function(node)
    return node.aclfile and node.aclfile.path or ""
  end),
  bind = fixed(function(node)
    return node.host
  end),
  ["cluster-enabled"] = fixed(function(node)
    return node.cluster and "yes" or "no"
  end),
  databases = fixed(function(node)
    return node.groups and "1" or tostring(keys.DATABASES)
  end),
  dir = fixed(function(node)
    return node.dir
  end),
  port = fixed(function(node)
    return tostring(node.port)
  end),
}

-- What a collection may have for OBJECT ENCODING to call it small. {kind, at first}
local ENCODINGS = {
  ["hash-max-listpack-entries"] = { "integer", 512 },
  ["hash-max-listpack-value"] = { "bytes", 64 },
  ["set-max-intset-entries"] = { "integer", 512 },
  ["zset-max-listpack-entries"] = { "integer", 128 },
  ["zset-max-listpack-value"] = { "bytes", 64 },
}

for name, of in pairs(ENCODINGS) do
  local parameter = of[1] == "bytes" and kinds.bytes(0, setting(name, of[2])) or integer(0, MOST, setting(name, of[2]))
  M.parameters[name], M.parameters[name:gsub("listpack", "ziplist")] = parameter, parameter -- the older name
end

---The value of a parameter that is a number.
---@param node lunode.kv.node
---@param name string
---@return integer
function M.number(node, name)
  return numbers.parse(M.parameters[name].get(node)) --[[@as integer]]
end

for name, parameter in pairs(kept) do
  M.parameters[name] = M.parameters[name] or parameter
end

---@type string[]  ordered
M.names = sorted.keys(M.parameters)

---node.settings of a new node.
---@return table
function M.defaults()
  return {
    slower_than = 10000, -- microseconds
    slowlog_length = 128,
    acllog_length = 128,
    tracked_keys = 1000000, -- past that, all are forgotten, and all clients are told so; 0: no limit
    latency_threshold = 0, -- milliseconds; 0: no monitoring
    latency_tracking = true,
    keepalive = 300, -- seconds
    timeout = 0, -- seconds
    protected = false,
    changed = {}, -- the names that CONFIG SET has set, for CONFIG REWRITE
    maxmemory_clients = tostring(require("lunode.net.client_memory").DEFAULT),
  }
end

return M
