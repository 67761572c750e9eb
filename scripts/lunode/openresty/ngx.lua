-- The table `ngx`, and its functions that need no socket.

local base64 = require "lunode.base64"
local collections = require "lunode.util.collections"
local crypto = require "lunode.crypto"
local escapes = require "lunode.util.escapes"
local json = require "lunode.json"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local missing = require "lunode.openresty.missing"
local regex = require "lunode.openresty.regex"
local sorted = require "lunode.sorted"
local task = require "lunode.task"
local tcp = require "lunode.openresty.tcp"
local udp = require "lunode.openresty.udp"
local values = require "lunode.openresty.values"

local M = {}

local text_of = values.text_of

local LOGGERS = { [0] = "error", "error", "error", "error", "error", "warn", "info", "info", "debug" }
local SQL_ESCAPES = {
  ["\0"] = "\\0", ["\b"] = "\\b", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t", ["\26"] = "\\Z", ["\\"] = "\\\\",
  ["'"] = "\\'", ['"'] = '\\"',
}

local shared = {
  STDERR = 0, EMERG = 1, ALERT = 2, CRIT = 3, ERR = 4, WARN = 5, NOTICE = 6, INFO = 7, DEBUG = 8,
  null = json.null,
  config = { subsystem = "stream", ngx_lua_version = 10023, debug = false },
  re = regex,
  req = missing.req, shared = missing.shared, var = missing.var,
}

-- In this phase, a library that also supports LuaSocket uses that, as it did before `install`.
function shared.get_phase()
  return "init"
end

function shared.log(level, ...)
  local parts = table.pack(...)
  for i = 1, parts.n do
    parts[i] = tostring(parts[i])
  end
  logger[LOGGERS[level] or error("bad log level: " .. tostring(level), 2)]("%s", table.concat(parts))
end

-- ---------------------------------------------------------------- time

function shared.now()
  return math.floor(loop.time() * 1000) / 1000
end

function shared.time()
  return math.floor(loop.time())
end

function shared.update_time() end

function shared.sleep(seconds)
  task.sleep(tonumber(seconds) or seconds)
end

-- ---------------------------------------------------------------- digests and encodings

function shared.md5_bin(data)
  return crypto.digest("md5", text_of(data))
end

function shared.md5(data)
  return crypto.hex(shared.md5_bin(data))
end

function shared.sha1_bin(data)
  return crypto.digest("sha1", text_of(data))
end

function shared.hmac_sha1(key, data)
  return crypto.hmac(text_of(key), text_of(data), "sha1")
end

function shared.encode_base64(data, omits_padding)
  local text = base64.encode(text_of(data))
  return omits_padding and text:match "^[^=]*" or text
end

function shared.decode_base64(text)
  local digits = text:match "^[^=]*"
  if digits:find "[^A-Za-z0-9+/]" or #digits % 4 == 1 then
    return nil
  end
  return base64.decode(digits)
end

function shared.escape_uri(text, kind)
  local escaped = kind == 0 and "[\0- #%%?\127-\255]" or "[^A-Za-z0-9._~!'()*-]"
  return (text_of(text):gsub(escaped, escapes.percent))
end

function shared.unescape_uri(text)
  local spaced = text_of(text):gsub("%+", " ")
  return (spaced:gsub("%%(%x%x)", function(digits)
    return string.char(tonumber(digits, 16))
  end))
end

---@param parts string[]
---@param key string  escaped
---@param value any
local function add_argument(parts, key, value)
  if type(value) == "string" or type(value) == "number" then
    parts[#parts + 1] = key .. "=" .. shared.escape_uri(value)
  elseif type(value) ~= "boolean" then
    error(("attempt to use %s as query arg value"):format(type(value)), 3)
  elseif value then
    parts[#parts + 1] = key
  end
end

function shared.encode_args(arguments)
  for key in pairs(arguments) do -- any such key raises the same error
    if type(key) ~= "string" then
      error('attempt to use a non-string key in the "args" option table', 2)
    end
  end
  local parts = {}
  for _, key in ipairs(sorted.keys(arguments)) do
    local value = arguments[key]
    for _, item in ipairs(type(value) == "table" and value or { value }) do
      add_argument(parts, shared.escape_uri(key), item)
    end
  end
  return table.concat(parts, "&")
end

function shared.quote_sql_str(text)
  if type(text) ~= "string" and type(text) ~= "number" then
    error(("bad argument #1 to 'quote_sql_str' (string expected, got %s)"):format(type(text)), 2)
  end
  return "'" .. text_of(text):gsub("[\0\b\n\r\t\26\\'\"]", SQL_ESCAPES) .. "'"
end

---@param pools lunode.openresty.pools
---@param timers lunode.openresty.timers
---@return table ngx
function M.new(pools, timers)
  local socket = { udp = udp.new }
  function socket.tcp()
    return tcp.new(pools)
  end
  function socket.connect(...)
    local object = tcp.new(pools)
    local ok, err = object:connect(...)
    return ok and object, err
  end
  local timer = { at = function(...) return timers:at(...) end }
  local worker = { exiting = function() return timers.is_exiting end }
  return collections.merge({ socket = socket, timer = timer, worker = worker }, shared)
end

return M
