-- The certificate of a running node: validates new files before any listener switches to them, and reports expiry in
-- the log and as a metric. The reports include the certificates of its script (net/tls).
local collections = require "lunode.util.collections"
local fs = require "lunode.util.fs"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local node_tls = require "lunode.net.tls"
local tls_options = require "lunode.runtime.process.tls_options"

local M = {}

local DAY = 86400 -- seconds
local WARN_BEFORE, CHECK_INTERVAL = 14 * DAY, 3600

---The settings that `reload` applies.
M.KEYS = { "tls_cert_file", "tls_key_file", "tls_ca_cert_file", "tls_auth_clients" }

---@class lunode.node.process.certificates
---@field private kind lunode.node.kind
---@field private node lunode.node.running
---@field private page lunode.http.server?  of --http
---@field private settings table  in effect
---@field private current lunode.tls_certificate?  nil if the files cannot be read a second time
---@field private warned number  when the log last warned of the expiry
---@field private timer lunode.timer?
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.process.certificates" }

local date, validity_error = node_tls.date, node_tls.validity_error

local function inspect(settings)
  return node_tls.inspect(settings.tls_cert_file, settings.tls_key_file, settings.tls_ca_cert_file)
end

---Whether the options enable TLS anywhere.
---@param settings table
---@return boolean
function M.is_configured(settings)
  return (settings.tls or settings.http_tls or settings.cluster and settings.cluster.tls) and true or false
end

---Why a node would not start with the TLS options and files of these settings.
---@param settings table
---@return string?
function M.load_error(settings)
  local clients, http, err = tls_options.read(settings)
  return err or (clients or http or tls_options.of_members(settings)) and (select(2, inspect(settings))) or nil
end

-- The certificate in use that expires first, with its path and the way to renew it.
local function earliest(self)
  local current, path, remedy = self.current, self.settings.tls_cert_file, "send SIGHUP"
  for _, listener in ipairs(node_tls.listeners()) do
    if not current or listener.certificate.not_after < current.not_after then
      current, path, remedy = listener.certificate, listener.options.cert, "run `lunode reload`"
    end
  end
  return current, path, remedy
end

local function report(self)
  local current, path, remedy = earliest(self)
  local err = current and validity_error(path, current)
  if err then
    logger.error("%s, so peers reject it; replace it and %s", err, remedy)
  elseif current and current.not_after - loop.time() < WARN_BEFORE and loop.now() >= self.warned + DAY then
    self.warned = loop.now()
    logger.warn("the certificate in %s expires at %s; replace it and %s", path, date(current.not_after), remedy)
  end
end

---@param kind lunode.node.kind
---@param node table
---@param settings table
---@param page lunode.http.server?
---@return lunode.node.process.certificates
function M.watch(kind, node, settings, page)
  local self = setmetatable({ kind = kind, node = node, page = page, settings = settings, warned = -math.huge },
    metatable)
  if M.is_configured(settings)
    and not fs.first_special { settings.tls_cert_file, settings.tls_key_file, settings.tls_ca_cert_file } then
    self.current = inspect(settings)
  end
  report(self)
  self.timer = loop.timer(CHECK_INTERVAL, function()
    report(self)
  end, CHECK_INTERVAL)
  if page then
    require("lunode.metrics").collect(function(writer) self:collect(writer) end)
  end
  return self
end

local function validate(self, wanted, is_member)
  local certificate, err = inspect(wanted) ---@type table?, string?
  if not certificate then
    return nil, err
  end
  err = validity_error(wanted.tls_cert_file, certificate)
  if not err and is_member and certificate.untrusted and self.current and not self.current.untrusted then
    err = ("the CA certificates in %s do not verify the certificate in %s (%s), "
      .. "so other members would reject it"):format(
      wanted.tls_ca_cert_file, wanted.tls_cert_file, certificate.untrusted)
  end
  return not err and certificate or nil, err
end

---Switches all listeners to the files that the settings name now, or none of them.
---@param read table  the new settings
---@return string? err  why the old certificate stays
function methods:reload(read)
  local node, wanted = self.node, collections.merge({}, self.settings) -- which listeners use TLS cannot change
  for _, key in ipairs(M.KEYS) do
    wanted[key] = read[key]
  end
  local clients, http, of_clients = tls_options.read(wanted)
  local members, of_members = tls_options.of_members(wanted)
  if of_clients or of_members then
    return of_clients or of_members
  end
  local certificate, err = validate(self, wanted, members ~= nil)
  if not certificate then
    return err
  end
  if members then
    assert(node.runtime.driver or node.runtime.links):set_tls(members) -- they share a listener and these options
  end
  self.kind.set_tls(node, clients)
  if http then
    self.page:set_tls(http)
  end
  for _, key in ipairs(M.KEYS) do
    self.settings[key] = read[key]
  end
  self.current, self.warned = certificate, -math.huge
  logger.info("SIGHUP: the certificate in %s is in use until %s", wanted.tls_cert_file, date(certificate.not_after))
  report(self)
end

---@param writer lunode.metrics.writer
function methods:collect(writer)
  local current = earliest(self)
  if current then
    writer:put("lunode_tls_certificate_expiry_time_seconds", "gauge",
      "Expiry time of the certificate in use, in seconds since the Unix epoch", current.not_after)
  end
end

function methods:close()
  self.timer:close()
end

return M
