-- `--http`: the figures of a node, whether it is well, and its page. What is served is lunode.metrics.

local M = {}

---@param address { host: string, port: integer }
---@param tls lunode.tls_options?
---@param node table       its `page_server` is the server
---@param ready fun(): boolean, string?
---@param collect fun(writer: lunode.metrics.writer)
---@param view lunode.page.view
---@return lunode.http.server?
---@return string? err
function M.open(address, tls, node, ready, collect, view)
  local metrics = require "lunode.metrics"
  metrics.collect(collect)
  local ok, server, err = pcall(metrics.listen, require("lunode.rpc.options").join(address.host, address.port), {
    ready = ready, view = view, tls = tls,
  })
  if not ok or not server then
    return nil, ("%s (--http HOST:PORT)"):format(ok and err or server:gsub("^%S+%.lua:%d+: ", ""))
  end
  node.page_server = server
  node.page_server.listener:ignore_barrier() -- it acknowledges no write, and must be able to report a hung disk
  local driver = node.cluster or node.driver
  if driver then
    local host = address.host
    driver:set_page((host == "0.0.0.0" or host == "::") and (":%d"):format(address.port) or server:address())
  end
  return server
end

return M
