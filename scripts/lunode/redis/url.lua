-- Reads the URL of a Redis server, as `redis-cli -u` does. It does not connect, and no error quotes a password.

local collections = require "lunode.util.collections"
local suggest = require "lunode.errors.suggest"
local urls = require "lunode.net.url"

local M = {}

local IS_ENCRYPTED = { redis = false, rediss = true, valkey = false, valkeys = true }
local DEFAULT_PORT = 6379

---@param text any
---@return boolean
function M.is_url(text)
  return type(text) == "string" and text:find "^%a+://" ~= nil and not text:find "^unix:" -- there, a path follows
end

-- Without a colon, the credentials are a password.
local function options_of(credentials)
  local user, password = credentials:match "^([^:]*):(.*)$"
  password = password or credentials
  return {
    user = user and user ~= "" and urls.unescape(user) or nil,
    password = password ~= "" and urls.unescape(password) or nil,
  }
end

---Raises an error if the URL is invalid.
---@param text string  "redis://[[USER:]PASSWORD@]HOST[:PORT][/DB]"
---@param given any  the caller's options, which override the URL's credentials
---@param what string  the function's name, for the error
---@return { address: string, host: string, port: integer, db: integer? } where
---@return any options
function M.parse(text, given, what)
  local scheme, rest = text:match "^(%a+)://(.*)$"
  local credentials, location = rest:match "^(.*)@(.*)$"
  local authority, db = (location or rest):match "^([^/]*)/?(%d*)$"
  local host, digits = (authority or ""):match "^(%[[^%[%]]+%]):?(%d*)$"
  if not host then
    host, digits = (authority or ""):match "^([^:%[%]?#%s]+):?(%d*)$"
  end
  local is_encrypted, port = IS_ENCRYPTED[scheme:lower()], tonumber(digits) or DEFAULT_PORT
  if is_encrypted == nil or not host or port > 65535 or #db > 9 then
    error(('%s%s: a URL must be "redis://[[USER:]PASSWORD@]HOST[:PORT][/DB]", or "rediss://…" for TLS, without a query')
      :format(suggest.where(2), what), 0)
  end
  local where = {
    address = ("%s:%d"):format(host, port), host = host:match "^%[(.*)%]$" or host, port = port, db = tonumber(db),
  }
  if given ~= nil and type(given) ~= "table" then
    return where, given -- for the caller's error
  end
  local options = collections.merge(options_of(credentials or ""), given)
  if is_encrypted then
    options.tls = options.tls or true
  end
  return where, options
end

return M
