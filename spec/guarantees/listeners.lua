-- Adds listeners of the script's own to a service or a custom node, before its members start.

local ports = require "lunode.test.ports"

local M = {}

M.NO_SCRIPT = "It has no script that listens."
M.NO_CLIENTS = "The program around it serves the clients."

---@param code string  runs in `serve` or `start`, with `port`: a number that each member has as `member.port`
---@param settings? string  further declarations
function M.add(cluster, code, settings)
  local head = ('name = "map", settings = { extra = { type = "port", default = 1 }, %s },'):format(settings or "")
  if cluster.kind.family == "service" then
    head = ('%s serve = function() local settings = require("lunode.service").settings local port = settings.extra %s '
      .. "end,"):format(head:gsub('type = "port", ', ""), code)
  end
  cluster.script = cluster.script:gsub('name = "map",', function() return head end)
    :gsub("self:serve%(methods%)", function(call)
      return ("local settings, port = self.settings, self.settings.extra %s %s"):format(code, call)
    end)
  for _, member in ipairs(cluster) do
    member.port = ports.free()
    table.insert(member.words, "--extra=" .. member.port)
  end
end

---The ports of the first member's clients, by protocol. A service gets all of its protocols.
function M.of_options(cluster)
  local member, family = cluster[1], cluster.kind.family
  local found = { [family == "kv" and "redis" or "rpc"] = tonumber(member.address:match "%d+$") }
  for _, protocol in ipairs(family == "service" and { "redis", "http" } or {}) do
    found[protocol] = ports.free()
    table.insert(member.words, ("--%s-listen=127.0.0.1:%d"):format(protocol, found[protocol]))
  end
  return found
end

return M
