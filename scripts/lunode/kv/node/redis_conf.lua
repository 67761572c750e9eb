-- Redis's own configuration file, as `lunode kv --config` takes it: its lines become options of `lunode kv`. Settings
-- without an effect are listed in the option `ignored`. `user` lines are users that are there from the start.
local kept = require "lunode.kv.node.kept_parameters"
local parameters = require "lunode.kv.node.parameters"
local redis_files = require "lunode.kv.node.redis_files"
local rewrite = require "lunode.kv.node.rewrite"
local rules = require "lunode.acl.rules"
local sorted = require "lunode.sorted"
local store = require "lunode.store"

local M = {}

local ESCAPES = { n = "\n", r = "\r", t = "\t", b = "\b", a = "\a" }

-- What stands in quotes, without its escapes.
local function unquote(quote, text)
  if quote == "'" then
    return (text:gsub("\\'", "'"))
  end
  return (text:gsub("\\(.)(%x?%x?)", function(c, digits)
    return c == "x" and #digits == 2 and string.char(tonumber(digits, 16)) or (ESCAPES[c] or c) .. digits
  end))
end

-- The words of a line, as Redis splits it: a quote may open within a word, and closes at its end. nil: it does not.
local function words_of(line)
  local words, at = {}, line:find "%S"
  while at do
    local word, quote, first = line:match("^([^%s\"']*)([\"']?)()", at)
    local stop = first
    if quote ~= "" then
      while stop <= #line and line:sub(stop, stop) ~= quote do
        stop = stop + (line:find(quote == "'" and "^\\'" or "^\\", stop) and 2 or 1)
      end
      if stop > #line or line:find("^%S", stop + 1) then
        return nil
      end
      word, stop = word .. unquote(quote, line:sub(first, stop - 1)), stop + 1
    end
    words[#words + 1], at = word, line:find("%S", stop)
  end
  return words
end

-- A `user` line as an ACL file has it. That has no quotes, so passwords become their hashes.
local function user_line(words)
  local line = { "user", words[2] }
  for i = 3, #words do
    local sign = ({ [">"] = "#", ["<"] = "!" })[words[i]:sub(1, 1)]
    line[i] = sign and sign .. rules.sha256(words[i]:sub(2)) or words[i]
  end
  return table.concat(line, " ")
end

-- What would make another node of it than the file says.
local REFUSED = {
  ["cluster-enabled"] = "give --id and --cluster-listen for a member of a cluster",
  include = "copy the included lines into this file",
  loadmodule = "--load FILE takes scripts that add commands", unixsocket = "clients can connect only over TCP",
  replicaof = "give --id and --cluster-listen for a member of a cluster",
}
REFUSED.slaveof, REFUSED["rdma-port"] = REFUSED.replicaof, REFUSED.unixsocket
REFUSED["tls-auth-clients-user"] = "a client certificate does not select a user; clients must send AUTH"
local DISABLED = { no = true, off = true, ["0"] = true, [""] = true }

-- The packages of Redis 8 load these, which only add data types. Another module might enforce access rules.
local BUNDLED_MODULES = { redisbloom = true, redisearch = true, redistimeseries = true, rejson = true }

-- Settings of Redis 6.2 to 8.8 and of Valkey 9 that CONFIG does not know, and whose absence costs no safety.
local FOREIGN = {}
for name in ([[
  active-defrag-cycle-us aof-load-corrupt-tail-max-size aof-rewrite-cpulist array-slice-size array-sparse-kmax
  array-sparse-kmin availability-zone bgsave-cpulist bio-cpulist cluster-announce-client-ipv4
  cluster-announce-client-ipv6 cluster-announce-client-port cluster-announce-client-tls-port
  cluster-announce-human-nodename cluster-blacklist-ttl cluster-compatibility-sample-ratio cluster-config-save-behavior
  cluster-databases cluster-manual-failover-timeout cluster-slot-migration-handoff-max-lag-bytes
  cluster-slot-migration-log-max-len cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled
  commandlog-execution-slower-than commandlog-large-reply-max-len commandlog-large-request-max-len
  commandlog-reply-larger-than commandlog-request-larger-than commandlog-slow-execution-max-len
  dual-channel-replication-enabled extended-redis-compatibility gopher-enabled hash-seed hide-user-data-from-log
  import-mode key-load-delay key-memory-histograms loadmodule locale-collate log-timestamp-format lookahead
  lua-replicate-commands max-new-connections-per-cycle max-new-tls-connections-per-cycle mptcp prefetch-batch-max-size
  primaryauth primaryuser rdb-key-save-delay rdb-version-check rdma-bind rdma-completion-vector rdma-port rdma-rx-size
  repl-mptcp replica-full-sync-buffer-limit server-cpulist set-max-listpack-entries set-max-listpack-value
  slot-migration-max-failover-repl-bytes slowlog-entry-max-argc slowlog-entry-max-string-len stream-idmp-duration
  stream-idmp-maxsize tls-auth-clients-user tls-auto-reload-interval unixsocketgroup use-exit-on-panic
  vset-force-single-threaded-execution watchdog-period
]]):gmatch "%S+" do
  FOREIGN[name] = true
end

local function is_refused(name, value)
  if name == "loadmodule" and BUNDLED_MODULES[value:match "([^/]+)%.so$"] then
    return false
  end
  return REFUSED[name] and not DISABLED[value:lower()]
end

-- Several lines of these are one value.
local TOGETHER = { ["client-output-buffer-limit"] = true, save = true }
local SEVERAL = "a node listens on one address; 0.0.0.0 covers all interfaces, and a leading - makes an address "
  .. "optional"

-- These take several values. All others take one, and `rename-command` takes two.
local LISTS = {
  bind = true, ["client-output-buffer-limit"] = true, ["latency-tracking-info-percentiles"] = true, save = true,
  ["tls-protocols"] = true, user = true,
}

local has_no_effect

-- Redis has no comments at the end of a line, so that of `requirepass abc # note` would be a part of the password.
local function has_extra_words(name, words)
  local is_used = parameters.parameters[name] and not has_no_effect(name) or name == "rename-command"
  return is_used and not LISTS[name] and #words > (name == "rename-command" and 3 or 2)
end

-- What stands on several lines, or depends on others.
local function read_lines(text, path)
  local seen, users, entries, number = {}, {}, {}, 0
  for line in (text .. "\n"):gmatch "(.-)\r?\n" do
    number = number + 1
    local where = path .. ":" .. number
    local words = not line:find "^%s*#" and words_of(line) or {}
    local name = (words[1] or ""):lower()
    users[number] = name == "user" and user_line(words) or ""
    if not words[1] and line:find "^%s*[^#%s]" then
      return nil, where .. ": unbalanced quotes"
    elseif is_refused(name, words[2] or "?") then
      return nil, ("%s: %s is not supported: %s"):format(where, name, REFUSED[name])
    elseif has_extra_words(name, words) then
      return nil, ("%s: %s has too many arguments; put a value with spaces in quotes, and a comment on its own line")
        :format(where, name)
    elseif name ~= "" and name ~= "user" then
      local value, before = table.concat(words, " ", 2), seen[name]
      if name == "rename-command" and words[3] then
        value = (before and before.value .. "," or "") .. words[2] .. "=" .. words[3]
      elseif TOGETHER[name] and before then
        value = before.value .. " " .. value
      end
      seen[name] = { value = value, where = where }
    end
  end
  local all = table.concat(users, "\n")
  if all:find "%S" then
    entries[1] = { key = "users", value = all, where = path }
  end
  return seen, entries
end

-- bind, port and tls-port: port 0 leaves the one with TLS alone.
local function add_addresses(seen, entries, ignored)
  local bind, port, tls_port = seen.bind, seen.port, seen["tls-port"]
  seen.bind, seen.port, seen["tls-port"] = nil, nil, nil
  local host = "127.0.0.1"
  for word in (bind and bind.value or ""):gmatch "%S+" do
    if word:sub(1, 1) == "-" or word == "::1" and bind.found then -- Debian's file for Redis 6.0 has no "-" before it
      ignored[#ignored + 1] = "bind " .. word
    else
      if bind.found then
        return bind.where .. ": bind: " .. SEVERAL
      end
      bind.found, host = true, word == "*" and "0.0.0.0" or word
    end
  end
  local number = port and port.value or "6379"
  if number == "0" and tls_port then
    number = tls_port.value
    entries[#entries + 1] = { key = "tls_clients", value = "yes", where = tls_port.where }
  elseif tls_port and tls_port.value ~= "0" then
    entries[#entries + 1] = { key = "tls_port", value = tls_port.value, where = tls_port.where }
  end
  entries[#entries + 1] = {
    key = "listen", value = (host:find ":" and "[%s]:%s" or "%s:%s"):format(host, number),
    where = (port or bind or { where = "port" }).where,
  }
end

local KEYS = { dir = "data", aclfile = "aclfile", databases = "databases" }

-- CONFIG SET keeps these, but `lunode kv` has no option of their name: there is always a log, and the election timeout
-- is of another order of magnitude.
local WITHOUT_OPTION = { appendonly = true, ["cluster-node-timeout"] = true }

-- Redis's directory usually holds other files, such as its dump, and a data directory must not. One with a store or a
-- log in it is a corrupt data directory, which the node must refuse rather than start empty.
local function data_directory(dir)
  local function is_foreign(path)
    return select(3, store.inspect(path)) == "EFOREIGN"
  end
  return is_foreign(dir) and not (is_foreign(dir .. "/db") or is_foreign(dir .. "/log"))
    and dir:gsub("/*$", "", 1) .. "/lunode-data" or dir
end

-- Redis reads these values in any case.
local KEYWORDS = {
  appendfsync = true, loglevel = true, ["log-format"] = true, ["protected-mode"] = true, ["tls-auth-clients"] = true,
}

local function value_of(name, value)
  value = KEYWORDS[name] and value:lower() or value
  if name == "dir" then
    return data_directory(value)
  elseif name == "log-format" and (value == "legacy" or value == "logfmt") then -- Valkey's
    return "text"
  end
  return name == "loglevel" and (rewrite.LEVELS[value] or value == "nothing" and "error") or value
end

function has_no_effect(name)
  local parameter = parameters.parameters[name]
  if not parameter then
    return FOREIGN[name]
  end
  local is_unused = kept[name] == parameter and not parameter.is_option and parameter ~= kept["busy-reply-threshold"]
  return not KEYS[name] and (is_unused or not parameter.set)
end

-- What the file means for a key-value node without saying it: Redis's default for syncs, and Redis's data files.
local function add_implied(seen, entries, path)
  if not (seen.appendfsync or seen.sync) then
    entries[#entries + 1] = { key = "sync", value = "everysec", where = path }
  end
  local paths = redis_files.paths(function(name)
    return seen[name] and seen[name].value
  end)
  entries[#entries + 1] = { key = "redis_files", value = paths, where = path }
end

---@param text string
---@param path string
---@param is_kv? boolean  the file is for `lunode kv`, and not for a service
---@return lunode.options.config_entry[]? entries
---@return string? err
function M.entries(text, path, is_kv)
  local seen, entries = read_lines(text, path)
  if not seen then
    return nil, entries
  end
  local ignored = {}
  local err = add_addresses(seen, entries, ignored)
  if err then
    return nil, err
  end
  for _, name in ipairs(sorted.keys(seen)) do
    local one, known = seen[name], parameters.parameters[name]
    local key = KEYS[name] or rewrite.OPTIONS[name] or name:gsub("-", "_")
    ignored[#ignored + 1] = has_no_effect(name) and name or nil
    if not (known or FOREIGN[name]) or known and known.set and not WITHOUT_OPTION[name] or KEYS[name] then
      entries[#entries + 1] = { key = key, value = value_of(name, one.value), where = one.where }
    end
  end
  if is_kv then
    add_implied(seen, entries, path)
  end
  if ignored[1] then
    entries[#entries + 1] = { key = "ignored", value = table.concat(ignored, ", "), where = path }
  end
  return entries
end

return M
