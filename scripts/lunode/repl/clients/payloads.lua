-- Formats the bytes that a peer has sent for a terminal: text with its control characters escaped, and the rest as hex.

local certificate = require "lunode.repl.clients.certificate"
local inspect = require "lunode.repl.inspect"
local secrets = require "lunode.repl.secrets"
local sorted = require "lunode.sorted"

local M = {}

M.ROW = 16 -- bytes in a row of a hex dump

local MAX_TEXT, MAX_BINARY = 20000, 256 -- bytes of an HTTP body
local WHOLE = 64 -- bytes; a longer string may have been cut within a character at either end

---@param bytes string
---@return boolean
function M.is_binary(bytes)
  if bytes:find "[\0-\6\14-\26\28-\31]" then
    return true
  elseif #bytes <= WHOLE then
    return not utf8.len(bytes)
  end
  return not utf8.len(bytes, bytes:match "^[\128-\191]?[\128-\191]?[\128-\191]?()", #bytes - 3)
end

---@param bytes string
---@param limit integer  bytes
---@return string[] rows  the last one counts the bytes above the limit, if there are any
function M.hex(bytes, limit)
  local rows, shown = {}, secrets.shown(bytes)
  for at = 1, math.min(#shown, limit), M.ROW do
    local row = shown:sub(at, at + M.ROW - 1)
    rows[#rows + 1] = ("%04x  %-48s %s"):format(at - 1, ("%02x "):rep(#row):format(row:byte(1, -1)),
      (row:gsub("[^ -~]", ".")))
  end
  rows[#rows + 1] = #shown > limit and ("… and %d more bytes"):format(#shown - limit) or nil
  return rows
end

local function body_text(body)
  if not body then
    return "(the body is streamed; _:read() returns its next chunk)"
  end
  local head = secrets.shown(body):sub(1, MAX_TEXT)
  if M.is_binary(head) then
    return table.concat(M.hex(body, MAX_BINARY), "\n")
  end
  local text = inspect.escape((head:gsub("\r\n", "\n"):gsub("\n$", "")), "\n\t")
  if #body > MAX_TEXT then
    return ("%s\n… and %d more bytes"):format(text, #body - MAX_TEXT)
  end
  return text
end

---An HTTP response as the server's certificate, the status, the headers and the body.
---@param response lunode.http.response
---@return string
function M.response(response)
  local handshake = require("lunode.http.response").handshakes[response]
  local lines = handshake and certificate.handshake_lines(handshake.tls, handshake.certificate) or {}
  local function add(line)
    lines[#lines + 1] = inspect.escape(secrets.shown(line))
  end
  add(("%d %s"):format(response.status, response.reason))
  for _, name in ipairs(sorted.keys(response.headers)) do
    local values = response.headers[name]
    for _, value in ipairs(type(values) == "table" and values or { values }) do
      add(("%s: %s"):format(name, value))
    end
  end
  if response.body ~= "" then
    lines[#lines + 1] = "\n" .. body_text(response.body)
  end
  return table.concat(lines, "\n")
end

return M
