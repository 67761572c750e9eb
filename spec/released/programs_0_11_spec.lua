-- The programs of 0.11.0 pass unedited with this binary, except for the breaks that CHANGELOG.md lists.
local fs = require "lunode.fs"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local programs = require "spec.released.programs"
local releases = require "spec.support.releases"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local RELEASE = "828fdf7e"

local FILES = [[
  docs/guide docs/readme docs/testing_guide docs/cluster_guide docs/rpc_guide docs/service_guide docs/repl_tutorial
  docs/guide_clients
  examples/beanstalkd examples/broker examples/cluster examples/contacts examples/dynamo examples/elastic_cache
  examples/events examples/examples examples/flags examples/gossip examples/jobs examples/line_store
  examples/line_store_real examples/machines examples/nats examples/orders examples/primary_backup examples/relay
  examples/replicated_counter examples/replicated_log examples/services examples/simulated examples/webchat
  examples/glomers/broadcast examples/glomers/counter examples/glomers/log examples/glomers/transactions
  examples/glomers/unique_ids
  workloads/pipelines http/client http/server bindings/protocol/json bindings/protocol/msgpack redis/redis rpc/rpc
  task/task node/custom/custom node/custom/store node/custom/forwarding raft/driver/table_machine
  service/tables/tables test/both test/helpers
  bindings/codec/compress date http/client_identity http/middleware http/proxy node/readiness sim/valid_tests
  jwt/jwt jwt/key_set http/cors http/websocket socket/http socket/tcp task/stream workers/workers
]]

programs.describe { commit = RELEASE, files = FILES, exceptions = {
  ["building.md does what it says, in line 20"] = "`lunode version` prints Lua's release",
  ["install.md does what it says, in line 9"] = "`lunode version` prints Lua's release",
} }

describe("a project that `lunode new` of 0.11.0 has created passes its spec:", function()
  local bin = releases.build(RELEASE)
  for _, kind in ipairs { "server", "node", "service" } do
    it(kind, function()
      if not bin then
        return pending "this checkout has no such history"
      end
      local dir = tmp.dir()
      assert.equal(0, (process.run { fs.absolute(bin), "new", kind, "app", cwd = dir }))
      local seeds = tier.is_full and "10" or "1"
      local code, out, err = lunode.run { "test", "--seeds", seeds, cwd = dir .. "/app", seconds = 200 }
      assert.equal(0, code, out .. err)
    end)
  end
end)
