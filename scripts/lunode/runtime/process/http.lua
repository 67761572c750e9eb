-- `--http`: the metrics of a node, its readiness, and its page. lunode.metrics serves them.

local loop = require "lunode.loop"
local readiness = require "lunode.runtime.readiness"

local M = {}

---@param runtime lunode.node.runtime
---@param writer lunode.metrics.writer
local function collect(runtime, writer)
  local parts = require "lunode.metrics.parts"
  parts.log(writer, runtime:log():stats())
  parts.store(writer, runtime:store_stats())
  parts.code(writer, runtime.code())
  parts.health(writer, runtime.health)
  if runtime.driver then
    parts.raft(writer, runtime.driver)
  end
  if runtime.shard then
    runtime.shard:collect(writer)
  end
  if runtime.followed then
    writer:put("lunode_backup_lag_seconds", "gauge",
      "Age of the latest point in time that the continuous backup covers",
      math.max(loop.time() - runtime.followed.to, 0))
  end
end

---@param kind lunode.node.kind
---@param node lunode.node.running
---@param settings table
---@return lunode.http.server?
---@return string? err
function M.open(kind, node, settings)
  local metrics, runtime, view = require "lunode.metrics", node.runtime, kind.view(node)
  local shard, host, port = runtime.shard, settings.http.host, settings.http.port
  view.is_private = view.is_private or function()
    return settings.protected ~= false
  end
  if settings.tls_clients == "yes" and not settings.tls_http then
    -- On loopback a password stays on the machine, but a client without a certificate would still be admitted.
    function view.needs_tls(peer)
      return settings.tls.verify == true or not require("lunode.net.admission").is_local(peer)
    end
  end
  view.shards = shard and function()
    return shard:overview()
  end
  metrics.collect(function(writer)
    if not node.closed then
      collect(runtime, writer)
      kind.collect(node, writer)
    end
  end)
  local stop, stopping = node.stop, nil
  function node:stop() -- its ports close long before this server does
    stopping = readiness.STOPPING
    return stop(self)
  end
  local ok, server, err = pcall(metrics.listen, require("lunode.net.options").join(host, port), {
    view = view, tls = settings.http_tls,
    ready = readiness.new(runtime.driver, function()
      return stopping or runtime.health:problem() or shard and shard:problem() or view.about().problem
    end),
  })
  if not ok or not server then
    return nil, ("%s (--http HOST:PORT)"):format(ok and err or tostring(server):gsub("^%S+%.lua:%d+: ", ""))
  end
  server.listener:ignore_barrier() -- it acknowledges no write, and must be able to report a hung disk
  if runtime.driver then
    runtime.driver:set_page((host == "0.0.0.0" or host == "::") and (":%d"):format(port) or server:address())
  end
  return server
end

return M
