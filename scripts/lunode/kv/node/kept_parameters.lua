-- The parameters of Redis 7.0 that mean nothing to this node: it has no child processes, no eviction, no replicas of
-- Redis's kind. CONFIG SET checks them as Redis does and keeps them, CONFIG GET shows them, for tools that set a server
-- up before they use it. A value that promises security, durability or a limit which the node would not provide is
-- refused. What the node acts on is in parameters.lua.
local kinds = require "lunode.kv.node.parameter_kinds"
local logger = require "lunode.logger"
local numbers = require "lunode.kv.numbers"

local INT, LONG = 2147483647, math.maxinteger

local YES, NO = {
  "activerehashing", "aof-load-truncated", "aof-rewrite-incremental-fsync", "aof-use-rdb-preamble", "appendonly",
  "cluster-allow-pubsubshard-when-down", "cluster-allow-replica-migration", "cluster-require-full-coverage",
  "crash-log-enabled", "crash-memcheck-enabled", "dynamic-hz", "jemalloc-bg-thread", "rdb-save-incremental-fsync",
  "rdbcompression", "repl-diskless-sync", "replica-announced", "replica-ignore-maxmemory", "replica-read-only",
  "replica-serve-stale-data", "stop-writes-on-bgsave-error", "tls-session-caching",
}, {
  "activedefrag", "aof-disable-auto-gc", "aof-timestamp-enabled", "cluster-allow-reads-when-down",
  "cluster-replica-no-failover", "lazyfree-lazy-eviction", "lazyfree-lazy-expire", "lazyfree-lazy-server-del",
  "lazyfree-lazy-user-del", "lazyfree-lazy-user-flush", "no-appendfsync-on-rewrite", "rdb-del-sync-files",
  "repl-disable-tcp-nodelay", "replica-ignore-disk-write-errors", "replica-lazy-flush", "tls-cluster",
  "tls-prefer-server-ciphers", "tls-replication",
}

-- {the least, the most, at first}
local INTEGERS = {
  ["active-defrag-cycle-max"] = { 1, 99, 25 },
  ["active-defrag-cycle-min"] = { 1, 99, 1 },
  ["active-defrag-max-scan-fields"] = { 1, LONG, 1000 },
  ["active-defrag-threshold-lower"] = { 0, 1000, 10 },
  ["active-defrag-threshold-upper"] = { 0, 1000, 100 },
  ["active-expire-effort"] = { 1, 10, 1 },
  ["auto-aof-rewrite-percentage"] = { 0, INT, 100 },
  ["busy-reply-threshold"] = { 0, LONG, 5000 }, -- kv.path.lasting reads it
  ["cluster-announce-bus-port"] = { 0, 65535, 0 },
  ["cluster-announce-port"] = { 0, 65535, 0 },
  ["cluster-announce-tls-port"] = { 0, 65535, 0 },
  ["cluster-migration-barrier"] = { 0, INT, 1 },
  ["cluster-node-timeout"] = { 0, LONG, 15000 },
  ["cluster-replica-validity-factor"] = { 0, INT, 10 },
  hz = { 0, INT, 10 },
  ["lfu-decay-time"] = { 0, INT, 1 },
  ["lfu-log-factor"] = { 0, INT, 10 },
  ["list-compress-depth"] = { 0, INT, 0 },
  ["list-max-listpack-size"] = { -INT - 1, INT, -2 },
  ["maxmemory-eviction-tenacity"] = { 0, 100, 10 },
  ["min-replicas-max-lag"] = { 0, INT, 10 },
  ["min-replicas-to-write"] = { 0, INT, 0 },
  ["repl-backlog-ttl"] = { 0, LONG, 3600 },
  ["repl-diskless-sync-delay"] = { 0, INT, 5 },
  ["repl-diskless-sync-max-replicas"] = { 0, INT, 0 },
  ["repl-ping-replica-period"] = { 1, INT, 10 },
  ["repl-timeout"] = { 1, INT, 60 },
  ["replica-announce-port"] = { 0, 65535, 0 },
  ["replica-priority"] = { 0, INT, 100 },
  ["shutdown-timeout"] = { 0, INT, 10 },
  ["stream-node-max-entries"] = { 0, LONG, 100 },
  ["tls-session-cache-size"] = { 0, INT, 20480 },
  ["tls-session-cache-timeout"] = { 0, INT, 300 },
}

-- {the least, at first}
local BYTES = {
  ["active-defrag-ignore-bytes"] = { 1, 100 << 20 },
  ["auto-aof-rewrite-min-size"] = { 0, 64 << 20 },
  ["client-query-buffer-limit"] = { 1 << 20, 1 << 30 },
  ["cluster-link-sendbuf-limit"] = { 0, 0 },
  ["hll-sparse-max-bytes"] = { 0, 3000 },
  ["proto-max-bulk-len"] = { 1 << 20, 512 << 20 },
  ["repl-backlog-size"] = { 1, 1 << 20 },
  ["stream-node-max-bytes"] = { 0, 4096 },
}

local SHUTDOWN = { "default", "save", "nosave", "now", "force" }

-- The words in Redis's order, which its errors have; `default`, where it is not the first, is what it is at first.
local WORDS = {
  ["acl-pubsub-default"] = { "allchannels", "resetchannels", default = "resetchannels" },
  ["cluster-preferred-endpoint-type"] = { "ip", "hostname", "unknown-endpoint" },
  ["oom-score-adj"] = { "no", "yes", "relative", "absolute" },
  ["propagation-error-behavior"] = { "ignore", "panic", "panic-on-replicas" },
  ["repl-diskless-load"] = { "disabled", "on-empty-db", "swapdb" },
  ["sanitize-dump-payload"] = { "no", "yes", "clients" },
  ["shutdown-on-sigint"] = SHUTDOWN,
  ["shutdown-on-sigterm"] = SHUTDOWN,
  ["tls-auth-clients"] = { "no", "yes", "optional", default = "yes" },
}

local TEXTS = {
  ["bind-source-addr"] = "", ["cluster-announce-ip"] = "", ["ignore-warnings"] = "", masterauth = "", masteruser = "",
  ["proc-title-template"] = "{title} {listen-addr} {server-mode}", ["replica-announce-ip"] = "",
  ["tls-ca-cert-dir"] = "", ["tls-ca-cert-file"] = "", ["tls-cert-file"] = "", ["tls-ciphers"] = "",
  ["tls-ciphersuites"] = "", ["tls-client-cert-file"] = "", ["tls-client-key-file"] = "",
  ["tls-client-key-file-pass"] = "", ["tls-dh-params-file"] = "", ["tls-key-file"] = "", ["tls-key-file-pass"] = "",
  ["tls-port"] = "0", ["tls-protocols"] = "",
}

-- CONFIG SET refuses these, as Redis does.
local FIXED = {
  ["always-show-logo"] = "no", aof_rewrite_cpulist = "", appenddirname = "appendonlydir",
  appendfilename = "appendonly.aof", bgsave_cpulist = "", bio_cpulist = "", ["cluster-config-file"] = "nodes.conf",
  ["cluster-port"] = "0", daemonize = "no", ["disable-thp"] = "yes",
  ["enable-debug-command"] = "no", ["enable-module-command"] = "no", ["enable-protected-configs"] = "no",
  ["io-threads"] = "1", ["io-threads-do-reads"] = "no", logfile = "", pidfile = "", rdbchecksum = "yes",
  replicaof = "", server_cpulist = "", ["set-proc-title"] = "no", ["socket-mark-id"] = "0", supervised = "no",
  ["syslog-enabled"] = "no", ["syslog-facility"] = "local0", ["syslog-ident"] = "redis", ["tcp-backlog"] = "511",
  unixsocket = "", unixsocketperm = "0",
}

-- Other names for the same parameter, which CONFIG GET shows beside it.
local ALIASES = {
  ["cluster-slave-no-failover"] = "cluster-replica-no-failover",
  ["cluster-slave-validity-factor"] = "cluster-replica-validity-factor",
  ["list-max-ziplist-size"] = "list-max-listpack-size",
  ["lua-time-limit"] = "busy-reply-threshold",
  ["min-slaves-max-lag"] = "min-replicas-max-lag",
  ["min-slaves-to-write"] = "min-replicas-to-write",
  ["repl-ping-slave-period"] = "repl-ping-replica-period",
  ["slave-announce-ip"] = "replica-announce-ip",
  ["slave-announce-port"] = "replica-announce-port",
  ["slave-ignore-maxmemory"] = "replica-ignore-maxmemory",
  ["slave-lazy-flush"] = "replica-lazy-flush",
  ["slave-priority"] = "replica-priority",
  ["slave-read-only"] = "replica-read-only",
  ["slave-serve-stale-data"] = "replica-serve-stale-data",
  slaveof = "replicaof",
}

local parameters = {}

-- People who set these count on them.
local WARNINGS = {
  appendonly = "acknowledged writes are always in the log",
  save = "every write is in the log; BGSAVE makes backups",
}

local function add(name, kind, default, ...)
  local get, set = kinds.setting(name, default)
  local arguments = table.pack(...)
  arguments[arguments.n + 1], arguments[arguments.n + 2] = get, function(node, value)
    set(node, value)
    if WARNINGS[name] and value ~= default and not node.settings.has_warned then
      logger.warn("CONFIG SET %s is stored and shown, but has no effect: %s", name, WARNINGS[name])
    end
  end
  parameters[name] = kind(table.unpack(arguments, 1, arguments.n + 2))
end

for _, name in ipairs(YES) do
  add(name, kinds.yes_no, true)
end
for _, name in ipairs(NO) do
  add(name, kinds.yes_no, false)
end
for name, of in pairs(INTEGERS) do
  add(name, kinds.integer, of[3], of[1], of[2])
end
for name, of in pairs(BYTES) do
  add(name, kinds.bytes, of[2], of[1])
end
for name, words in pairs(WORDS) do
  add(name, kinds.one_of, words.default or words[1], words)
end
for name, default in pairs(TEXTS) do
  add(name, kinds.text, default, function() end)
end
for name, value in pairs(FIXED) do
  parameters[name] = kinds.fixed(value)
end

parameters.dbfilename = kinds.fixed("dump.rdb", "can't set protected config")

-- ---- texts of a form of their own

local function words_of(text)
  local words = {}
  for word in text:gmatch "%S+" do
    words[#words + 1] = word
  end
  return words
end

-- "900 1 300 10": after so many seconds, if so many keys have changed.
add("save", kinds.text, "", function(text)
  local words = words_of(text)
  for i, word in ipairs(words) do
    local n = numbers.parse(word)
    if not n or n < i % 2 then -- at least one second
      return "Invalid save parameters"
    end
  end
  return #words % 2 ~= 0 and "Invalid save parameters" or nil
end)

add("cluster-announce-hostname", kinds.text, "", function(text)
  return text:find "[^%w.-]" and "Hostnames may only contain alphanumeric characters, hyphens or dots" or nil
end)

add("latency-tracking-info-percentiles", kinds.text, "50 99 99.9", function(text)
  for _, word in ipairs(words_of(text)) do
    local n = tonumber(word)
    if not n then
      return "Invalid latency-tracking-info-percentiles parameters"
    elseif n < 0 or n > 100 then
      return "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]"
    end
  end
end)

add("oom-score-adj-values", kinds.text, "0 200 800", function(text)
  local words = words_of(text)
  if #words ~= 3 then
    return "wrong number of arguments"
  end
  for _, word in ipairs(words) do
    local n = numbers.parse(word)
    if not n or n < -2000 or n > 2000 then
      return "Invalid oom-score-adj-values, elements must be between -2000 and 2000."
    end
  end
end)

-- ---- values that would have no effect

local CIPHERS = "set it in OpenSSL's configuration file (OPENSSL_CONF)"
local ENCRYPTED_KEY = "encrypted keys are not supported; remove the passphrase with `openssl pkey`"
local ONE_CERTIFICATE = "a member presents the certificate of --tls-cert-file to other members"
local TICKETS = "sessions are always resumed with tickets, for the lifetime that OpenSSL gives them"
local DEMOTE = "every voter can become the leader; use `lunode cluster demote`"

-- These accept only their default. The text says why, or what to do instead.
local DEFAULT_ONLY = {
  ["acl-pubsub-default"] = "new users have no channels; give them the rule allchannels",
  ["aof-load-truncated"] = "a node always discards an incomplete entry at the end of its log",
  ["bind-source-addr"] = "the system chooses the source address",
  ["client-query-buffer-limit"] = "use maxmemory-clients to limit what clients have sent",
  ["cluster-link-sendbuf-limit"] = "the send buffer between members has a fixed limit",
  ["cluster-replica-no-failover"] = DEMOTE,
  ["min-replicas-to-write"] = "a standalone node has no replicas, and a cluster always waits for a majority",
  ["proto-max-bulk-len"] = "the limit is fixed",
  ["replica-serve-stale-data"] = "a member serves stale data to clients that ask for it; deny them READONLY by ACL",
  ["tls-ca-cert-dir"] = "put the CA certificates into one file, --tls-ca-cert-file",
  ["tls-ciphers"] = CIPHERS,
  ["tls-ciphersuites"] = CIPHERS,
  ["tls-client-cert-file"] = ONE_CERTIFICATE,
  ["tls-client-key-file"] = ONE_CERTIFICATE,
  ["tls-client-key-file-pass"] = ENCRYPTED_KEY,
  ["tls-dh-params-file"] = "key exchange uses elliptic curves",
  ["tls-key-file-pass"] = ENCRYPTED_KEY,
  ["tls-replication"] = "use --tls-cluster yes to encrypt replication",
  ["tls-session-cache-timeout"] = TICKETS,
  ["tls-session-caching"] = TICKETS,
}

local function always()
  return true
end

local function is_standalone(_, cluster)
  return not cluster
end

local function exceeds_default(name)
  return function(value)
    return tonumber(value) > BYTES[name][2]
  end
end

-- When a node may start although it ignores the value: it is at least as safe as the value asks for. The functions get
-- the value as CONFIG GET would show it, and the cluster options of a member.
local HARMLESS = {
  ["acl-pubsub-default"] = always, ["aof-load-truncated"] = always, ["bind-source-addr"] = always,
  ["cluster-link-sendbuf-limit"] = always, ["replica-serve-stale-data"] = always, ["tls-client-cert-file"] = always,
  ["tls-client-key-file"] = always, ["tls-client-key-file-pass"] = always, ["tls-dh-params-file"] = always,
  ["tls-key-file-pass"] = always, ["tls-session-cache-timeout"] = always,
  ["client-query-buffer-limit"] = exceeds_default "client-query-buffer-limit",
  ["proto-max-bulk-len"] = exceeds_default "proto-max-bulk-len",
  ["cluster-replica-no-failover"] = is_standalone, ["replica-priority"] = is_standalone,
  ["tls-replication"] = function(_, cluster)
    return not cluster or cluster.tls ~= nil
  end,
  ["tls-protocols"] = function(value)
    return value:lower():find("tlsv1.2", 1, true) ~= nil
  end,
}

-- `refusal_of` gets the value as CONFIG GET would show it.
local function restrict(name, refusal_of)
  local parameter = parameters[name]
  local malformed = parameter.fault
  local function shown(text)
    local probe = { settings = {} }
    parameter.set(probe, text)
    return parameter.get(probe)
  end
  function parameter.fault(text, node)
    local fault = malformed(text)
    local refusal = not fault and refusal_of(shown(text), node)
    return refusal and "not supported: " .. refusal or fault
  end
  function parameter.is_harmless(text, cluster)
    return HARMLESS[name] ~= nil and not malformed(text) and HARMLESS[name](shown(text), cluster)
  end
end

for name, reason in pairs(DEFAULT_ONLY) do
  local default = parameters[name].get { settings = {} }
  restrict(name, function(value)
    return value ~= default and reason
  end)
end

restrict("replica-priority", function(value)
  return value == "0" and DEMOTE
end)

restrict("tls-protocols", function(value)
  local words = words_of(value:lower())
  table.sort(words)
  return words[1] and table.concat(words, " ") ~= "tlsv1.2 tlsv1.3"
    and "a node speaks TLS 1.2 and 1.3; raise MinProtocol in OpenSSL's configuration file (OPENSSL_CONF)"
end)

-- These show options of the node (kv.path.servers). In Redis, setting a file's name again reloads the file.
for _, name in ipairs { "tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-auth-clients", "tls-port",
  "tls-cluster" } do
  local is_file, is_reloaded = name:find "file$", name ~= "tls-port" and name ~= "tls-cluster"
  parameters[name].is_option = true
  restrict(name, function(value, node)
    return (value ~= parameters[name].get(node or { settings = {} }) or is_file and value ~= "")
      and ("change --%s or the config file, and %s"):format(name, is_reloaded and "send SIGHUP" or "restart the node")
  end)
end

for alias, name in pairs(ALIASES) do
  parameters[alias] = parameters[name]
end

return parameters
