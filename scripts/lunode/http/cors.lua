-- Cross-origin resource sharing (the Fetch standard's CORS protocol): which other origins' pages may use a server, and
-- the headers that tell a browser so. Does no I/O.

local options = require "lunode.net.options"

local M = {}

---The rules for pages of other origins, in a server's option `cors`.
---@class lunode.http.cors_options
---@field origins string[]|"*"  origins as browsers send them, such as "https://app.example.com"; "*" allows all
---@field credentials? boolean  pages may send cookies and HTTP authentication; not with "*" (default false)
---@field expose? string[]  response headers that pages may read in addition to the safelisted ones

local OPTIONS = { origins = { "anything", nil }, credentials = { "boolean", false }, expose = { "table", {} } }
local WHAT = "http.listen: cors"

local MAX_AGE = 600 -- seconds for which a browser may cache the result of a preflight

---@class lunode.http.cors
---@field origins table<string, true>?  nil if all are allowed
---@field lines string  the header lines that are the same for all allowed origins
local methods = {}
local metatable = { __index = methods }

---@param given any
---@return table<string, true>?
local function check_origins(given)
  if given == "*" then
    return nil
  elseif type(given) ~= "table" or given[1] == nil then
    error(WHAT .. [[: option 'origins' must be "*" or a list such as { "https://app.example.com" }]], 0)
  end
  local origins = {}
  for _, origin in ipairs(given) do
    -- An origin that no browser sends would never match, and nothing would say why.
    if type(origin) ~= "string" or not origin:find "^%l[%l%d+.-]*://[%l%d._:%[%]-]+$"
      or origin:find "^http://.*:80$" or origin:find "^https://.*:443$" then
      error(("%s: an origin must be SCHEME://HOST[:PORT] in lower case, without a path, a wildcard or the default "
        .. "port, got %s"):format(WHAT, tostring(origin)), 0)
    end
    origins[origin] = true
  end
  return origins
end

---@param given lunode.http.cors_options
---@return lunode.http.cors
function M.new(given)
  local checked = options.check(given, OPTIONS, WHAT)
  local origins = check_origins(checked.origins)
  if checked.credentials and not origins then
    error(WHAT .. ": with 'credentials', list the origins: \"*\" would let every site act as your users", 0)
  end
  local lines = checked.credentials and "Access-Control-Allow-Credentials: true\r\n" or ""
  for _, name in ipairs(checked.expose) do
    if type(name) ~= "string" or not name:find "^[%w_*-]+$" then
      error(("%s: option 'expose' must be a list of header names, got %s"):format(WHAT, tostring(name)), 0)
    end
    lines = lines .. "Access-Control-Expose-Headers: " .. name .. "\r\n"
  end
  return setmetatable({ origins = origins, lines = lines }, metatable)
end

---@param origin string?  the request's Origin header
---@return boolean
function methods:allows(origin)
  return not self.origins or self.origins[origin] == true
end

---The header lines of every response. Caches must keep responses apart by origin, also those without permission.
---@param origin string?
---@return string
function methods:header_lines(origin)
  if not self.origins then
    return "Access-Control-Allow-Origin: *\r\n" .. self.lines
  elseif self.origins[origin] then
    return "Vary: Origin\r\nAccess-Control-Allow-Origin: " .. origin .. "\r\n" .. self.lines
  end
  return "Vary: Origin\r\n"
end

---@param request lunode.http.request
---@return boolean
function M.is_preflight(request)
  local headers = request.headers
  return request.method == "OPTIONS" and headers.origin ~= nil and headers["access-control-request-method"] ~= nil
end

---Answers a preflight as a handler does. It permits any method and header, so that a page gets the 404 or 405 of its
---real request instead of an opaque network error.
---@param request lunode.http.request
---@return string? body, integer status, table? headers
function methods:preflight(request)
  local headers = request.headers
  if not self:allows(headers.origin) then
    return "the origin of this request is not allowed (cors.origins)\n", 403
  end
  return nil, 204, {
    ["Access-Control-Allow-Methods"] = headers["access-control-request-method"],
    ["Access-Control-Allow-Headers"] = headers["access-control-request-headers"],
    ["Access-Control-Max-Age"] = MAX_AGE,
  }
end

return M
