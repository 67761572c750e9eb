-- The TLS of a script's listeners: combines the script's options with the operator's, and renews the certificates.

local collections = require "lunode.util.collections"
local file_io = require "lunode.file_io"
local loop = require "lunode.loop"
local tcp_client = require "lunode.tcp_client"

local M = {}

local MAX_FILE = 16 << 20 -- bytes

---@class lunode.node.tls.listener
---@field server lunode.server
---@field options lunode.tls_options
---@field certificate lunode.tls_certificate  in use
---@field is_reopened boolean?

local watched = {} ---@type lunode.node.tls.listener[]

---@param options lunode.tls_options  of a server
---@return boolean|string|nil verify  with its default
function M.verification(options)
  return options.verify == nil and options.ca ~= nil or options.verify
end

---The options of a port. It presents the operator's certificate, and is as strict as the stricter of the two. A script
---that verifies clients keeps its own CA, because it may grant privileges to whoever that CA has signed.
---@param operator lunode.tls_options?  of --tls-clients
---@param script lunode.tls_options?
---@return lunode.tls_options?
function M.combine(operator, script)
  if not operator or type(script) ~= "table" then
    return operator or script
  end
  local options, own, given = collections.merge({}, script), M.verification(script), M.verification(operator)
  options.cert, options.key, options.ca = operator.cert, operator.key, own and script.ca or operator.ca
  options.verify, options.plain = given == true or own or given or false, operator.plain and script.plain
  return options
end

---@param time integer  seconds since the Unix epoch
---@return string
function M.date(time)
  return os.date("!%Y-%m-%dT%H:%M:%SZ", time) --[[@as string]] -- luacheck: ignore 113
end

---@param path string
---@param certificate lunode.tls_certificate
---@return string? err  why peers reject the certificate now
function M.validity_error(path, certificate)
  if loop.time() > certificate.not_after then
    return ("the certificate in %s expired at %s"):format(path, M.date(certificate.not_after))
  elseif loop.time() < certificate.not_before then
    return ("the certificate in %s is not valid before %s"):format(path, M.date(certificate.not_before))
  end
end

---Loads the files of a listener, without using them.
---@param cert string
---@param key string?
---@param ca string?
---@return lunode.tls_certificate?
---@return string? err
function M.inspect(cert, key, ca)
  local ok, loaded, certificate = pcall(tcp_client.load_tls, { cert = cert, key = key, ca = ca, verify = ca ~= nil })
  return ok and certificate or nil, not ok and tostring(loaded) or nil
end

local function inspect_regular(options)
  for _, path in ipairs { options.cert, options.key } do -- reading a pipe again would block
    local text, err = file_io.read_now(path, MAX_FILE)
    if not text then
      return nil, err
    end
  end
  return M.inspect(options.cert, options.key, options.ca)
end

---The listeners that are still open.
---@param except? lunode.server  is no longer watched
---@return lunode.node.tls.listener[]
function M.listeners(except)
  local open = {}
  for _, listener in ipairs(watched) do
    open[#open + 1] = listener.server ~= except and listener.server:sock() and listener or nil
  end
  watched = open
  return open
end

---Registers a listener for renewals and expiry warnings.
---@param server lunode.server
---@param options lunode.tls_options  that it uses
---@param is_reopened? boolean  the script opens it again at a reload and may call `set_tls`, so `renew` skips it
function M.watch(server, options, is_reopened)
  local open, certificate = M.listeners(server), inspect_regular(options)
  open[#open + 1] = certificate
    and { server = server, options = options, certificate = certificate, is_reopened = is_reopened }
end

local function renew(listener)
  local certificate, err = inspect_regular(listener.options)
  err = err or certificate and M.validity_error(listener.options.cert, certificate)
    or select(2, pcall(listener.server.set_tls, listener.server, listener.options))
  listener.certificate = not err and certificate or listener.certificate
  return err
end

---Reads the files of each listener again, for new connections.
---@return string? err  why one of them keeps its old certificate
function M.renew()
  local failure
  for _, listener in ipairs(M.listeners()) do
    failure = not listener.is_reopened and renew(listener) or failure
  end
  return failure
end

return M
