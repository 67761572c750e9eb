-- Compresses the responses of a server that has the option `compress` (RFC 9110, sections 8.4 and 12.5.3).

local compress = require "lunode.compress"
local requests = require "lunode.http.request"
local wire = require "lunode.http.wire"

local M = {}

local MIN_BYTES = 1024 -- a shorter body fits into one packet anyway
local NOT_WHOLE = { [204] = true, [205] = true, [206] = true } -- no body, or a part of one
local READS = { GET = true, HEAD = true }
local FASTEST = { level = 1 } -- compression blocks the event loop

-- An event stream is left out: each of its idle clients would hold a compressor of 256 KiB.
local function is_text(content_type)
  local kind = content_type:match("^[^;%s]*"):lower()
  return kind ~= "text/event-stream" and (kind:find "^text/" or kind:find "[/+]json$" or kind:find "[/+]xml$"
    or kind:find "[/-]ndjson$" or kind:find "/javascript$" or kind:find "[/-]text$") ~= nil
end

local function accepts_gzip(header)
  local weights = {}
  for item in (header or ""):lower():gmatch "[^,]+" do
    weights[item:match "^%s*([^;%s]*)"] = tonumber(item:match ";%s*q=([%d.]+)" or "1")
  end
  return (weights.gzip or weights["x-gzip"] or weights["*"] or 0) > 0
end

-- Each write is flushed, so the client can decode it as soon as it would have received it uncompressed.
local function compressing(produce)
  return function(write)
    local stream <close> = compress.gzip_stream(FASTEST)
    local is_open = true
    produce(function(piece, ...)
      if type(piece) ~= "string" or piece == "" or not is_open then -- `write` reports the mistakes
        return write(piece, ...)
      end
      return write(stream:update(piece) .. stream:flush(), ...)
    end)
    is_open = false
    write(stream:finish())
  end
end

---@param given table<string, string>  the response's headers, by lower-case name
local function may_transform(status, given)
  return not NOT_WHOLE[status] and not given["content-range"] and not given["content-encoding"]
    and not wire.has_token(given["cache-control"], "no-transform")
end

-- Whether the client has stored the response with exactly this ETag.
local function is_cached(request, etag)
  local list = (request.headers["if-none-match"] or ""):gsub("%s", "")
  return etag ~= nil and ("," .. list .. ","):find("," .. etag .. ",", 1, true) ~= nil
end

---Takes and returns a response as a handler returns it.
---@param request lunode.http.request
---@param body any
---@param status integer?
---@param headers table?
---@return any body, integer? status, table? headers
function M.apply(request, body, status, headers)
  requests.check_status(status)
  local given, streams = wire.add_headers({}, headers or {}), type(body) == "function"
  local bytes, kind
  if not streams then
    bytes, kind = wire.encode_body(body, "http")
  end
  local own = wire.copy_headers(headers)
  if kind and not given["content-type"] then
    own["Content-Type"] = kind
  end
  -- A 304 needs the headers of its 200 (section 15.4.5), whose size and type it need not tell.
  local is_worthwhile, content_type = bytes ~= nil and #bytes >= MIN_BYTES, given["content-type"] or kind
  if status == 304 then
    is_worthwhile, content_type = true, content_type or "text/plain"
  elseif streams then
    is_worthwhile = not given["content-length"]
  end
  if not (is_worthwhile and is_text(content_type or "") and may_transform(status, given)) then
    return bytes or body, status, own
  end
  own.Vary = given.vary and given.vary .. ", Accept-Encoding" or "Accept-Encoding"
  if not accepts_gzip(request.headers["accept-encoding"]) or status == 304 and is_cached(request, given.etag) then
    return bytes or body, status, own
  end
  if given.etag and not given.etag:find "^W/" then -- a strong one promises the same bytes
    own.ETag = "W/" .. given.etag
    -- The handler does not know this ETag, so its own comparison may have missed it.
    if (status or 200) == 200 and READS[request.method] and is_cached(request, own.ETag) then
      status = 304
    end
  end
  if status == 304 then
    own["Content-Length"] = nil -- that of the uncompressed body
    return nil, status, own
  end
  own["Content-Encoding"] = "gzip"
  return bytes and compress.gzip(bytes, FASTEST) or compressing(body), status, own
end

return M
