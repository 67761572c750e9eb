-- The options that every node has, whatever it does: `lunode kv` and services add their own.

local cluster_options = require "lunode.runtime.process.cluster_options"
local kinds = require "lunode.options.kinds"
local log = require "lunode.runtime.process.log"
local options = require "lunode.options.parser"
local posix = require "lunode.posix"
local secrets = require "lunode.util.secrets"
local text_file = require "lunode.util.text_file"
local tls_options = require "lunode.runtime.process.tls_options"

local M = {}

M.EXIT_CODES = [[
exit codes:
  0    clean shutdown
  1    the node could not start, or stopped after an error; see the error message
  2    invalid option, environment variable or config key
  130  a second SIGINT aborted the shutdown]]

local LEVELS = { "debug", "info", "warn", "error" }
local ENGINES = { "leveldb", "rocksdb", "memory" }
local MIN_REDACTED = 16 -- bytes; a shorter password may be a word, which redaction would reveal wherever it occurs
local MAX_PASSWORD = 4096 -- bytes

---@type lunode.options.option[]
local FIRST = {
  kinds.option("listen", kinds.address("127.0.0.1:6380, localhost:6380 or [::1]:6380"),
    "address to listen on; port 0 lets the kernel choose", { instead_of = { "--port", "--bind", "-p" } }),
  kinds.option("data", kinds.DIRECTORY, "data directory; created if it does not exist",
    { default = "./data", instead_of = { "--dir" } }),
  kinds.option("engine", kinds.choice("NAME", ENGINES),
    "storage engine: leveldb, rocksdb or memory (default: the directory's; leveldb if it is new)"),
  {
    name = "requirepass",
    overridden_by = "requirepass-file",
    value = "TEXT",
    help = "client password; visible in `ps`, so prefer the environment variable or a file",
    accepts = "a password",
    parse = options.anything,
  },
  kinds.option("requirepass-file", kinds.FILE, "file that contains the client password"),
  kinds.option("aclfile", kinds.FILE,
    "file with users and permissions in Redis's ACL format; ACL LOAD and SIGHUP reload it"),
  kinds.option("protected", kinds.YES_NO,
    "without a password, refuse other machines on lunode's own ports; a script must protect the ports that it opens, "
      .. "including a custom node's --listen",
    { default = "yes", instead_of = { "--protected-mode" } }),
}

local LAST = {
  {
    name = "console",
    value = "PATH",
    help = "socket for `lunode attach` (default console.sock in the data directory)",
    accepts = "a socket path",
    parse = options.nonempty,
  },
  kinds.option("no-console", kinds.FLAG, "do not open the console socket"),
  kinds.option("http", kinds.address("127.0.0.1:9121"),
    "address for the status page, Prometheus /metrics, /healthz and /readyz (default: none)"),
  kinds.option("config", kinds.FILE, "config file (see below); SIGHUP reloads it", { only_first = true }),
  kinds.option("log-level", kinds.choice("LEVEL", LEVELS),
    "minimum level of the messages logged to standard error: " .. table.concat(LEVELS, ", "),
    { default = "info", instead_of = { "--loglevel" } }),
  kinds.option("log-format", kinds.choice("FORMAT", log.FORMATS), "log format: text or json (default text)"),
}

---Of services and custom nodes.
---@type lunode.options.option
M.client_memory = kinds.option("maxmemory-clients", kinds.BYTES,
  "memory limit for all clients; the largest are closed. 0: none (default: they wait above 768mb)")

---Of services and custom nodes.
---@type lunode.options.option
M.reload_grace = kinds.option("reload-grace", kinds.seconds(1, 86400),
  "time for requests in progress to finish at a reload (default 2 for a service, 30 for a custom node)")

---@type lunode.options.option
M.shutdown_grace = kinds.option("shutdown-grace", kinds.seconds(1, 86400),
  "time for requests in progress to finish at SIGTERM (default 2; 5 for the calls of a service; 3 to 5 for kv)")

---The options of a kind of node, in the order of its help.
---@param listen string                  where it listens if nobody says otherwise
---@param own lunode.options.option[]
---@param sharding? lunode.options.option[]
---@param omitted? string  the names of options that the kind does not have, separated by spaces
---@return lunode.options.option[]
function M.with(listen, own, sharding, omitted)
  local list = {}
  for _, part in ipairs { FIRST, own, LAST, tls_options.options, cluster_options.options, sharding } do
    for _, option in ipairs(part) do
      list[#list + 1] = not (" %s "):format(omitted or ""):find(" " .. option.name .. " ", 1, true) and option or nil
    end
  end
  list[1] = setmetatable({ default = listen }, { __index = FIRST[1] })
  return list
end

---@param path string
---@return string? password
---@return string? err, integer? exit_code
function M.read_password(path)
  local text, err = text_file.read(path, MAX_PASSWORD)
  text = text and text:gsub("%s+$", "")
  if not text or text == "" then
    return nil, ("the password cannot be read: %s"):format(err or path .. " is empty"), options.EXIT_FAILURE
  end
  return text
end

---Keeps a secret out of the node's output.
---@param secret string
function M.redact(secret)
  secrets.add(#secret >= MIN_REDACTED and secret or nil)
end

---Reads the settings of a node, with all that they name in files: `cluster`, `tls` and `requirepass` are as the node
---takes them, `http_tls` is for --http, and `alternate_secret` for the members.
---@param list { [integer]: lunode.options.option, election_timeout: integer? }  the field is a kind's own default
---@param words string[]  the command line after the verb
---@param check? fun(settings: table): string?  may refuse the settings before any file that they name is read
---@return table|"help"|nil settings  by config key
---@return string? message  one line: what is wrong, and what to do
---@return integer? code    the exit code for that
function M.read(list, words, check)
  local settings, message, code = options.read(list, words, os.getenv)
  if type(settings) ~= "table" then
    return settings, message, code
  end
  message = check and check(settings)
  if message then
    return nil, message, options.EXIT_FAILURE
  end
  if settings.requirepass == "" then
    -- CONFIG REWRITE writes an empty password next to the users that have replaced it.
    if not (settings.requirepass_file or settings.config and (settings.users or settings.aclfile)) then
      return nil, "requirepass is empty; give a password, or omit the setting to run without one", options.EXIT_USAGE
    end
    settings.requirepass = nil
  end
  settings.cluster, message, code = cluster_options.read(settings, list.election_timeout)
  if settings.cluster then
    settings.alternate_secret, message, code = cluster_options.alternate_secret(settings)
  end
  if not message then
    settings.tls, settings.http_tls, message = tls_options.read(settings)
    code = options.EXIT_USAGE
  end
  if not message and settings.requirepass_file then
    settings.requirepass, message, code = M.read_password(settings.requirepass_file)
  end
  if message then
    return nil, message, code
  end
  local cluster_secret = settings.cluster and settings.cluster.secret
  for _, secret in ipairs { settings.requirepass or "", cluster_secret or "", settings.alternate_secret or "" } do
    M.redact(secret)
  end
  secrets.variables[options.variable "requirepass"] = true
  secrets.variables[options.variable "cluster-secret"] = true
  return settings
end

---What a node does with its --aclfile.
---@param path string?
---@return lunode.acl.file?
function M.aclfile(path)
  return path and {
    path = path,
    read = function()
      return text_file.read(path)
    end,
    write = function(text)
      if posix.stat(path) then
        return posix.replace(path, text)
      end
      return posix.replace(path, text, tonumber("600", 8)) -- it has password hashes
    end,
  }
end

return M
