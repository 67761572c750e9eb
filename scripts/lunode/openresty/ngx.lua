-- The table `ngx`, and its functions that need no socket.

local base64 = require "lunode.base64"
local collections = require "lunode.collections"
local crypto = require "lunode.crypto"
local json = require "lunode.json"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local regex = require "lunode.openresty.regex"
local task = require "lunode.task"
local tcp = require "lunode.openresty.tcp"
local udp = require "lunode.openresty.udp"
local values = require "lunode.openresty.values"

local M = {}

local has_cjson, cjson = pcall(require, "cjson")
local text_of = values.text_of

local LOGGERS = { [0] = "error", "error", "error", "error", "error", "warn", "info", "info", "debug" }
local SQL_ESCAPES = {
  ["\0"] = "\\0", ["\b"] = "\\b", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t", ["\26"] = "\\Z", ["\\"] = "\\\\",
  ["'"] = "\\'", ['"'] = '\\"',
}

local shared = {
  STDERR = 0, EMERG = 1, ALERT = 2, CRIT = 3, ERR = 4, WARN = 5, NOTICE = 6, INFO = 7, DEBUG = 8,
  null = has_cjson and cjson.null or json.null, -- programs expect that cjson can encode it
  config = { subsystem = "stream", ngx_lua_version = 10023, debug = false },
  re = regex,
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
  return (text_of(text):gsub(escaped, function(byte)
    return ("%%%02X"):format(byte:byte())
  end))
end

function shared.unescape_uri(text)
  local spaced = text_of(text):gsub("%+", " ")
  return (spaced:gsub("%%(%x%x)", function(digits)
    return string.char(tonumber(digits, 16))
  end))
end

function shared.quote_sql_str(text)
  if type(text) ~= "string" and type(text) ~= "number" then
    error(("bad argument #1 to 'quote_sql_str' (string expected, got %s)"):format(type(text)), 2)
  end
  return "'" .. text_of(text):gsub("[\0\b\n\r\t\26\\'\"]", SQL_ESCAPES) .. "'"
end

---@param pools lunode.openresty.pools
---@return table ngx
function M.new(pools)
  local socket = { udp = udp.new }
  function socket.tcp()
    return tcp.new(pools)
  end
  function socket.connect(...)
    local object = tcp.new(pools)
    local ok, err = object:connect(...)
    return ok and object, err
  end
  return collections.merge({ socket = socket }, shared)
end

return M
