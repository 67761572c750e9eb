-- The guide's pages whose commands start nodes.

local shell_page = require "spec.support.shell_page"
local tmp = require "lunode.test.tmp"

for _, name in ipairs {
  "docs/guide/service.md", "docs/guide/etcd.md", "docs/guide/watch.md", "docs/guide/workflows.md",
  "docs/guide/deploy.md", "docs/guide/tables.md", "docs/guide/node.md",
  "docs/guide/settings.md", "docs/guide/raft-driver.md",
  "docs/guide/operations.md", "docs/guide/replication.md", "docs/guide/clients.md",
  "docs/guide/import.md", "docs/guide/security.md", "docs/guide/monitoring.md", "docs/guide/protocols.md",
  "docs/guide/scripts.md", "docs/guide/discovery.md",
} do
  describe(name, function()
    it("does what it says", function()
      shell_page.follow(name, tmp.dir())
    end)
  end)
end
