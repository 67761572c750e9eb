-- Evaluates the conditions and the Range of a GET or HEAD request (RFC 9110, sections 13 and 14). Does no I/O.

local wire = require "lunode.http.wire"

local M = {}

---@param list string  of If-Match or If-None-Match
---@param etag string  a strong one
---@param allows_weak boolean
---@return boolean
local function has_etag(list, etag, allows_weak)
  for item in list:gmatch "[^,%s]+" do
    if item == etag or allows_weak and item == "W/" .. etag then
      return true
    end
  end
  return list == "*"
end

---@param header string?
---@param modified integer?
---@return boolean?  nil if the header must be ignored, because either date is missing or invalid
local function is_modified_since(header, modified)
  local time = header and wire.parse_date(header)
  if time and modified then
    return modified > time
  end
  return nil
end

---The status with which a condition ends the request, in the order of section 13.2.2.
---@param headers table<string, string>  of the request
---@param etag string  a strong one, without commas and spaces
---@param modified integer?  seconds since the Unix epoch
---@return 304|412|nil
function M.status(headers, etag, modified)
  local required, cached = headers["if-match"], headers["if-none-match"]
  if required then
    if not has_etag(required, etag, false) then
      return 412
    end
  elseif is_modified_since(headers["if-unmodified-since"], modified) then
    return 412
  end
  if cached then
    return has_etag(cached, etag, true) and 304 or nil
  end
  return is_modified_since(headers["if-modified-since"], modified) == false and 304 or nil
end

---Whether the client's part belongs to this response, so that it may append a range to it (section 13.1.5).
---@param validator string?  of If-Range
---@param given table<string, string>  the response's headers
---@return boolean
local function is_current(validator, given)
  if not validator then
    return true
  end
  return validator == given["last-modified"] or validator == given.etag and not validator:find "^W/"
end

---The part of a body that a GET request asks for. Several ranges get the whole body, as section 14.2 allows.
---@param headers table<string, string>  of the request
---@param given table<string, string>  the headers of the 200 response, by lower-case name
---@param size integer  bytes of the body
---@return 200|206|416 status
---@return integer offset, integer count  of the bytes to send
function M.range(headers, given, size)
  local range = (headers.range or ""):lower():match "^bytes=([^,]*)$"
  if not range or size == 0 or not is_current(headers["if-range"], given) then
    return 200, 0, size
  end
  local from, to = range:match "^%s*(%d*)%-(%d*)$"
  local first, last = tonumber(from or ""), tonumber(to or "") -- a float, if it is too large for an integer
  if first then
    last = math.min(last or size, size - 1)
  elseif last then -- "-500" means the last 500 bytes
    first, last = size - math.min(last, size), size - 1
  end
  if not first or first > last then
    return 416, 0, 0
  end
  return 206, first --[[@as integer]], (last - first + 1) --[[@as integer]]
end

return M
