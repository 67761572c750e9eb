-- Redis's own configuration file, as `lunode kv --config` takes it: its lines become options of `lunode kv`. What has
-- no meaning here is passed over, as CONFIG SET does it. `user` lines are users that are there from the start.
local parameters = require "lunode.kv.node.parameters"
local rewrite = require "lunode.kv.node.rewrite"
local sorted = require "lunode.sorted"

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

-- The words of a line, in quotes or without; nil: a quote is open.
local function words_of(line)
  local words, at = {}, line:find "%S"
  while at do
    local quote, stop = line:match("^[\"']", at), line:find("%s", at) or #line + 1
    if quote then
      stop = at + 1
      while stop <= #line and line:sub(stop, stop) ~= quote do
        stop = stop + (line:sub(stop, stop) == "\\" and 2 or 1)
      end
      if stop > #line then
        return nil
      end
    end
    words[#words + 1] = quote and unquote(quote, line:sub(at + 1, stop - 1)) or line:sub(at, stop - 1)
    at = line:find("%S", quote and stop + 1 or stop)
  end
  return words
end

-- What would make another node of it than the file says.
local REFUSED = {
  ["cluster-enabled"] = "give --id and --cluster-listen for a member of a cluster", include = "put its lines here",
  loadmodule = "--load FILE takes scripts that add commands", unixsocket = "clients come by TCP",
  replicaof = "give --id and --cluster-listen for a member of a cluster",
}
REFUSED.slaveof = REFUSED.replicaof

-- Several lines of these are one value.
local TOGETHER = { ["client-output-buffer-limit"] = true, save = true }
local SEVERAL = "a node listens at one address; 0.0.0.0 is all of this machine, and a - before one makes it optional"

-- What stands on several lines, or depends on others.
local function read_lines(text, path)
  local seen, users, entries, number = {}, {}, {}, 0
  for line in (text .. "\n"):gmatch "(.-)\r?\n" do
    number = number + 1
    local where = path .. ":" .. number
    local words = not line:find "^%s*#" and words_of(line) or {}
    local name = (words[1] or ""):lower()
    users[number] = name == "user" and line or ""
    if not words[1] and line:find "^%s*[^#%s]" then
      return nil, where .. ": a quote is open"
    elseif REFUSED[name] and words[2] ~= "no" and words[2] ~= "" then
      return nil, ("%s: %s is not for this node: %s"):format(where, name, REFUSED[name])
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
local function add_addresses(seen, entries)
  local bind, port, tls_port = seen.bind, seen.port, seen["tls-port"]
  seen.bind, seen.port, seen["tls-port"] = nil, nil, nil
  local host = "127.0.0.1"
  for word in (bind and bind.value or ""):gmatch "%S+" do
    if word:sub(1, 1) ~= "-" then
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

---@param text string
---@param path string
---@return lunode.cli.config_entry[]? entries
---@return string? err
function M.entries(text, path)
  local seen, entries = read_lines(text, path)
  if not seen then
    return nil, entries
  end
  local err = add_addresses(seen, entries)
  if err then
    return nil, err
  end
  for _, name in ipairs(sorted.keys(seen)) do
    local one, known = seen[name], parameters.parameters[name]
    local key = KEYS[name] or rewrite.OPTIONS[name] or name:gsub("-", "_")
    if not known or known.set and not WITHOUT_OPTION[name] or KEYS[name] then
      entries[#entries + 1] = { key = key, value = name == "loglevel" and rewrite.LEVELS[one.value] or one.value,
        where = one.where }
    end
  end
  return entries
end

return M
