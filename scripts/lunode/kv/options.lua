-- The options of kv.start: what they are, and what is wrong with those that were given. Starts nothing.

local collections = require "lunode.util.collections"
local suggest = require "lunode.errors.suggest"

local M = {}

---The options of `kv.start`.
---@class lunode.kv.options
---@field host? string         (default "127.0.0.1")
---@field port? integer        0 lets the kernel choose (default 6380)
---@field dir string  data directory
---@field sync? "always"|"everysec"|"no"  when writes are synced to disk: before the reply, within a second, or when the
---  system decides (default "always")
---@field requirepass? string  the password that clients must give
---@field aclfile? lunode.acl.file  ACL file whose users replace the stored ones at startup
---@field users? lunode.acl.file  like `aclfile`, but not used by ACL LOAD and ACL SAVE
---@field maxclients? integer  (default 10000)
---@field maxmemory_clients? integer  limit in bytes on the unread replies and unprocessed input of all clients; above
---  it, the clients with the longest queues are closed; 0: no limit (default 1 GiB)
---@field protected? boolean   without a password, clients from other machines are refused (default true)
---@field rename_command? table<string, string>  new names for commands, or "" to disable one; applies to the whole
---  process
---@field cache? integer       see lunode.store_options; the caches together take up to three times this size
---@field engine? string       "leveldb" (default), "rocksdb", or "memory"
---@field overlay? integer  bytes of writes in memory that trigger a flush to the engine (default 32 MiB, and more in
---  memory that the caches do not use, unless this or `limit` is given)
---@field limit? integer  bytes of unflushed writes above which writes wait (default 96 MiB, or more as for `overlay`)
---@field segment? integer  size of a log segment in bytes (default 32 MiB, or 2 MiB on a small disk)
---@field tls? lunode.kv.tls_options  TLS options for clients
---@field id? string  this member's id in the cluster
---@field cluster? lunode.kv.cluster_options  makes the node a cluster member; see kv.cluster

---The TLS settings for a kv node's clients.
---@class lunode.kv.tls_options : lunode.tls_options
---@field port? integer  a separate TLS port next to the plaintext one; 0 lets the kernel choose (default: the node's
---  port)
---@field host? string  host of the TLS port (default: that of the plaintext port)

---The options that make a node a member of a cluster.
---@class lunode.kv.cluster_options
---@field listen string  "HOST:PORT", for the other members
---@field address? string  address advertised to the other members (default: from `init`, or `listen`)
---@field init? table<string, string>  id → address of the initial members, the same on each of them; nil makes this
---  member wait to be added
---@field join? string  address of a member through which to join the cluster; see kv.join
---@field name? string  (default "lunode kv")
---@field secret? string  the members' shared secret
---@field secret_optional? boolean  also accept members without a secret, while a running cluster gets its first one
---@field tls? lunode.raft.tls_options  use TLS between members
---@field announce? string  "HOST:PORT" advertised to clients (default: the listening address)
---@field redirect? "forward"|"moved"  how a follower handles clients: forward to the leader, or reply with the leader's
---  address (default "forward")
---@field redirect_port? integer  in a sharded deployment, a second port on which clients are redirected to the node
---  that serves a key instead of being forwarded (default: `port` + 10000)
---@field election_timeout? number  seconds (default 0.3)
---@field heartbeat? number  seconds
---@field replace_slow_leader? boolean  replace a leader that is much slower than the other voters (default true)
---@field self_repair? boolean  rebuild damaged or diverged data from a sound majority automatically (default true)
---@field log_keep? integer  bytes of the log that are kept for members that lag
---@field groups? { name: string, map: table?, topology: lunode.groups.topology_options?, cross_slot: boolean? }  makes
---  the cluster one shard of a deployment (see lunode.kv.groups), with a static map or one in etcd; `cross_slot` makes
---  transactions and multi-key commands across groups atomic (default true)

-- A type, an integer within a range, or one of several words.
local OPTIONS = {
  host = "string", port = { 0, 65535 }, dir = "string", sync = { "always", "everysec", "no" },
  requirepass = "string", aclfile = "table", users = "table", maxclients = { 1, math.maxinteger },
  maxmemory_clients = { 0, math.maxinteger },
  protected = "boolean", rename_command = "table",
  cache = { 0, math.maxinteger }, engine = "string", overlay = { 1, 1 << 40 }, limit = { 1, 1 << 40 },
  segment = { 4096, 1 << 30 }, id = "string", cluster = "table", tls = "table",
}
M.NAMES = suggest.names(OPTIONS)
local CLUSTER = {
  listen = "string", address = "string", init = "table", join = "string", name = "string", secret = "string",
  announce = "string", redirect = { "forward", "moved" }, redirect_port = { 0, 65535 },
  election_timeout = "number", heartbeat = "number", self_repair = "boolean", replace_slow_leader = "boolean",
  log_keep = { 0, math.maxinteger }, tls = "table", groups = "table", secret_optional = "boolean",
}

local function range_fault(value, least, most)
  if type(value) ~= "number" then
    return ("must be a number, not a %s"):format(type(value))
  elseif math.type(value) ~= "integer" or value < least or value > most then
    return ("must be an integer from %d to %d"):format(least, most)
  end
end

local function word_fault(value, words)
  if collections.index_of(words, value) then
    return nil
  end
  return ('must be "%s" or "%s", not %s'):format(table.concat(words, '", "', 1, #words - 1), words[#words],
    type(value) == "string" and '"' .. value .. '"' or "a " .. type(value))
end

local function value_fault(value, expected)
  if type(expected) == "string" then
    return type(value) ~= expected and ("must be a %s, not a %s"):format(expected, type(value)) or nil
  elseif type(expected[1]) == "string" then
    return word_fault(value, expected)
  end
  return range_fault(value, expected[1], expected[2])
end

-- Of several faults, the one whose words come first.
local function table_fault(given, shape, prefix)
  local unknown, hint = suggest.unknown_key(given, shape)
  local first = unknown and ("kv.start: unknown option %s%s%s"):format(prefix, unknown, hint)
  for name, value in pairs(given) do
    local fault = shape[name] and value_fault(value, shape[name])
    fault = fault and ("kv.start: %s%s %s"):format(prefix, name, fault)
    first = fault and (not first or fault < first) and fault or first
  end
  return first
end

local function cluster_fault(options)
  local given = options.cluster
  if not given then
    return options.id and "kv.start: id applies only to cluster members; also give cluster = { listen = …, init = … }"
  elseif not options.id then
    return "kv.start: a member of a cluster needs an id"
  end
  return table_fault(given, CLUSTER, "cluster.") or not given.listen and "kv.start: cluster.listen is missing"
    or given.redirect_port and not given.groups
      and "kv.start: cluster.redirect_port applies only to a sharded deployment; also give cluster.groups"
end

---@param options any  what kv.start was given
---@return string? fault  one line; nil or false: there is none
function M.fault(options)
  if type(options) ~= "table" then
    return "kv.start needs a table of options"
  end
  local fault = table_fault(options, OPTIONS, "")
  if fault then
    return fault
  end
  for name, new in pairs(options.rename_command or {}) do
    if type(name) ~= "string" or type(new) ~= "string" then
      return "kv.start: rename_command must map names to new names"
    end
  end
  if not options.dir then
    return "kv.start: dir is missing"
  elseif options.requirepass == "" then
    return "kv.start: requirepass is empty; omit it to run without a password"
  end
  return cluster_fault(options)
end

return M
