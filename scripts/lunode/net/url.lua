-- URLs (RFC 3986) and the form encoding of queries. Does no I/O.

local escapes = require "lunode.util.escapes"
local http_parser = require "lunode.http_parser"
local suggest = require "lunode.errors.suggest"

local M = {}

---Percent-encodes every byte that is not unreserved (RFC 3986, section 2.3).
---@param text string
---@return string
function M.escape(text)
  return http_parser.escape(text)
end

---Decodes "%2F" and the like. A "%" that starts no escape is kept.
---@param text string
---@return string
function M.unescape(text)
  return http_parser.unescape(text)
end

---Percent-encodes the bytes of a path and a query that are not ASCII (RFC 9112, section 3.2).
---@param target string
---@return string
function M.to_ascii(target)
  if utf8.len(target) == #target then -- it is ASCII, which is much faster to tell than to search
    return target
  end
  return (target:gsub("[\128-\255]", escapes.percent))
end

---An invalid URL as an error may quote it: without a user and a password, which may contain any character.
---@param url any
---@return string
function M.redact(url)
  local text = tostring(url)
  local rest = text:match "^.*(@.*)$"
  return rest and ("%s***%s (send credentials in the header Authorization)"):format(text:match "^%a+://" or "", rest)
    or text
end

---The one spelling that all equivalent paths share: only "%" and a "/" within a segment remain escaped.
---@param path string
---@return string
function M.normalize_path(path)
  if not path:find("%", 1, true) then
    return path
  end
  return (path:gsub("[^/]+", function(segment)
    return (M.unescape(segment):gsub("[%%/]", escapes.percent))
  end))
end

-- ---------------------------------------------------------------- queries and forms

---Records a field of a query or a form.
---@param values table<string, string>
---@param lists table<string, string[]>
---@param name string
---@param value string
function M.add_field(values, lists, name, value)
  local list = lists[name] or {}
  list[#list + 1] = value
  values[name], lists[name] = value, list
end

---@param text string  "a=1&b=two+words"
---@param max_fields? integer
---@return table<string, string>? values  the last value of each name; nil if there are too many fields
---@return table<string, string[]>? lists  all values of each name, in order
function M.decode_query(text, max_fields)
  local values, lists, left, position = {}, {}, max_fields or math.huge, text:match "^&*()"
  while position <= #text do
    if left == 0 then
      return nil
    end
    local stop = text:find("&", position, true) or #text + 1
    local field = text:sub(position, stop - 1)
    local middle = field:find("=", 1, true) or #field + 1
    M.add_field(values, lists, http_parser.unescape(field:sub(1, middle - 1), true),
      http_parser.unescape(field:sub(middle + 1), true))
    left, position = left - 1, stop > #text and stop or text:match("^&*()", stop)
  end
  return values, lists
end

local SCALARS = { string = true, number = true, boolean = true }

---@param fields lunode.http.fields
---@return string  sorted by name
function M.encode_query(fields)
  local parts = {}
  for _, name in ipairs(suggest.names(fields)) do
    local given = fields[name]
    local is_list = type(given) == "table" and (given[1] ~= nil or next(given) == nil)
    for _, value in ipairs(is_list and given --[[@as any[] ]] or { given }) do
      if type(name) ~= "string" or not SCALARS[type(value)] then
        error(("http: the field %s needs a string as its name, and a string, a number, a boolean or a list of these "
          .. "as its value"):format(name), 0)
      end
      parts[#parts + 1] = M.escape(name) .. "=" .. M.escape(tostring(value))
    end
  end
  return table.concat(parts, "&")
end

-- ---------------------------------------------------------------- whole URLs

---@class lunode.http.url
---@field origin string   "http://HOST[:PORT]" or "unix:/path"
---@field address string  "HOST:PORT" or "unix:/path"
---@field host string     as in the Host header
---@field target string   the path and the query
---@field encrypted boolean

local DEFAULT_PORTS = { http = 80, https = 443 }
local MAX_HOST = 253 -- bytes of a DNS name

---Whether an Origin header names the server of a Host header. Either may spell out the scheme's default port.
---@param origin string
---@param host string
---@return boolean
function M.is_same_origin(origin, host)
  local scheme, authority = origin:match "^(https?)://(.+)$"
  local default = scheme and (":%d$"):format(DEFAULT_PORTS[scheme])
  return scheme ~= nil and authority:gsub(default, "") == host:lower():gsub(default, "")
end

---@param text string
---@return lunode.http.url? url  nil if it is not an HTTP URL
local function parse_http(text)
  local scheme, authority, target = text:match "^(%a+)://([^/?#]+)([^#]*)"
  scheme = scheme and scheme:lower()
  if not DEFAULT_PORTS[scheme] or authority:find "[%c @]" or target:find "[%c ]" then
    return nil
  end
  local host, digits = authority:match "^(%[[^%[%]]+%]):?(%d*)$"
  if not host then
    host, digits = authority:match "^([^:%[%]]+):?(%d*)$"
  end
  local port = host and (digits == "" and DEFAULT_PORTS[scheme] or tonumber(digits))
  -- The socket layer would take "unix:80" or "[unix:x]:80" for the path of a Unix socket.
  if not port or port < 1 or port > 65535 or #host > MAX_HOST or (host .. ":"):find "^%[?unix:" then
    return nil
  end
  return {
    origin = scheme .. "://" .. authority, address = ("%s:%d"):format(host, port), host = authority,
    target = M.to_ascii(target:sub(1, 1) == "/" and target or "/" .. target), encrypted = scheme == "https",
  }
end

---@param text any
---@return lunode.http.url? url  nil if it is neither an HTTP URL nor "unix:/path"
function M.parse(text)
  if type(text) ~= "string" then
    return nil
  elseif text:find "^unix:/" then
    return { origin = text, address = text, host = "localhost", target = "/", encrypted = false }
  end
  return parse_http(text)
end

---RFC 3986, section 5.2.4.
---@param target string  starts with "/"
---@return string
local function remove_dot_segments(target)
  local path, query = target:match "^([^?]*)(.*)$"
  local kept, last = {}, nil
  for segment in path:gmatch "/([^/]*)" do
    if segment == ".." then
      kept[#kept] = nil
    elseif segment ~= "." then
      kept[#kept + 1] = segment
    end
    last = segment
  end
  kept[#kept + 1] = (last == "." or last == "..") and "" or nil
  return "/" .. table.concat(kept, "/") .. query
end

---Resolves a reference, such as the Location of a redirect (RFC 3986, section 5.2). Bytes that a URL may not contain
---are escaped, as browsers do.
---@param base lunode.http.url
---@param reference string
---@return lunode.http.url? url  nil if the reference does not lead to an HTTP URL
function M.resolve(base, reference)
  reference = reference:match("^[^#]*"):gsub("[^!-~]", escapes.percent)
  local url
  if reference:find "^//" then
    url = parse_http((base.encrypted and "https:" or "http:") .. reference)
  elseif reference:find "^%a[%w+.-]*:" then
    url = parse_http(reference)
  else
    local path, target = base.target:match "^[^?]*", reference
    if reference == "" then
      target = base.target
    elseif reference:find "^%?" then
      target = path .. reference
    elseif not reference:find "^/" then
      target = path:match "^.*/" .. reference
    end
    url = {
      origin = base.origin, address = base.address, host = base.host, target = target, encrypted = base.encrypted,
    }
  end
  if url then
    url.target = remove_dot_segments(url.target)
  end
  return url
end

return M
