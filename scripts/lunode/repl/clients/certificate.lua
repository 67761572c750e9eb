-- Describes a TLS handshake and its X.509 certificate for people. It verifies nothing.

local inspect = require "lunode.repl.inspect"
local x509 = require "lunode.x509"

local M = {}

local DATE = "!%Y-%m-%d %H:%M:%S"

---@param der string  as `conn:peer_certificate` returns it
---@return string[] lines  without control characters
function M.lines(der)
  local fields = x509.read(der)
  if not fields then
    return { "the certificate cannot be decoded" }
  end
  local names = fields.dns_names
  table.move(fields.ip_addresses, 1, #fields.ip_addresses, #names + 1, names)
  return {
    inspect.escape("certificate " .. fields.subject),
    inspect.escape("  issuer " .. fields.issuer),
    inspect.escape("  names  " .. (names[1] and table.concat(names, ", ") or "none")),
    ("  valid  %s to %s UTC"):format(os.date(DATE, fields.not_before), os.date(DATE, fields.not_after)),
  }
end

---@param tls table  from `conn:tls`
---@param der string?  the peer's certificate
---@return string[] lines  without control characters
function M.handshake_lines(tls, der)
  local lines = der and M.lines(der) or {}
  lines[#lines + 1] = inspect.escape(("%s, %s, ALPN %s"):format(tls.version, tls.cipher, tls.alpn or "none"))
  return lines
end

return M
