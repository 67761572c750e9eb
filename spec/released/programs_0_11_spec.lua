-- The programs of 0.11.0 pass with this binary after the steps of CHANGELOG.md, except for tests of the old behavior.
local fs = require "lunode.util.fs"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local programs = require "spec.released.programs"
local releases = require "spec.support.releases"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local RELEASE = "828fdf7e"

local PROGRAMS = [[
  docs/guide docs/readme docs/testing_guide docs/cluster_guide docs/rpc_guide docs/service_guide docs/repl_tutorial
  docs/guide_clients
  examples/beanstalkd examples/broker examples/cluster examples/contacts examples/dynamo examples/elastic_cache
  examples/events examples/examples examples/flags examples/gossip examples/jobs examples/line_store
  examples/machines examples/nats examples/orders examples/primary_backup examples/relay
  examples/replicated_counter examples/replicated_log examples/services examples/simulated examples/webchat
  examples/glomers/broadcast examples/glomers/counter examples/glomers/log examples/glomers/transactions
  examples/glomers/unique_ids
]]

-- The specs of the public modules, and a second spec of line_store.lua. This checkout has their successors, so only
-- --full runs them.
local SPECS = [[
  workloads/pipelines http/client http/server bindings/protocol/json bindings/protocol/msgpack redis/redis rpc/rpc
  task/task node/custom/custom node/custom/store node/custom/forwarding raft/driver/table_machine
  service/tables/tables test/both test/helpers
  bindings/codec/compress date http/client_identity http/middleware http/proxy node/readiness sim/valid_tests
  jwt/jwt jwt/key_set http/cors http/websocket socket/http socket/tcp task/stream workers/workers
  examples/line_store_real
]]

local IGNORED = "input that would be ignored raises an error"
local GAP = "a test fails by default if it seems to check less than it says"
local NO_GRACE = "the option `grace` of `install` is gone"

-- Adds `require_exp = false` to a call of `jwt.verify` with these arguments, unless it has literal options or `...`.
local function waive_exp(arguments)
  local list = arguments:sub(2, -2)
  if list:find "cases%[i%]%[4%]$" then
    return ("jwt.verify(%s)"):format(list:gsub("cases%[i%]%[4%]$", "with(%0, { require_exp = false })"))
  elseif list ~= "..." and not list:find "SECRET, {[^}]*}$" then
    return ("jwt.verify(%s, { require_exp = false })"):format(list)
  end
end

local function update_seeds(page)
  page = page:gsub("%-%-seed 4 %-%-keep …", "--seed … --keep …")
  page = page:gsub('key "k2" is not', 'key "k…" is not')
  return (page:gsub("k2", "k1"))
end

programs.describe { commit = RELEASE, files = tier.is_full and PROGRAMS .. SPECS or PROGRAMS, exceptions = {
  ["tutorial-server.md quotes the template and the example"] = "the template no longer needs `group_commit`",
  ["queries a server, and finds its bug"] = "it quotes the report of the template, whose spec now uses `world:call`",
  ["has the report, the picture and the commands of one run"] = "it quotes the times and the values of a seed",
  ["ends the process without a reply on disk_enospc"] = "`self.store:put` raises an error, and the process goes on",
  ["and its backups catch up"] = "`db:put` raises an error on a full disk, after the script has counted the write",
  ["prompt.md does what it says, in line 61"] = "`-e` exits with 1 after a read that has timed out",
  ["but always as EAUTH"] = "it expects a fetched secret to be used, with a warning",
  ["building.md does what it says, in line 20"] = "`lunode version` prints Lua's release",
  ["install.md does what it says, in line 9"] = "`lunode version` prints Lua's release",
  ["histories.md does what it says, in line 86"] = GAP,
  ["and otherwise return only violations"] = GAP,
  ["whatever it returns"] = GAP,
  ["may compare with the state of an ended process"] = GAP,
  ["may keep a member that exits permanently"] = GAP,
  ["may check refused connects with an invariant"] = GAP,
  ["may assert that no connect has succeeded"] = GAP,
  ["in a client that never ends"] = GAP,
  ["warns of a route that another one hides"] = IGNORED,
  ["warns of a route with a method that no request can have"] = IGNORED,
  ["and reports the fields that it ignores"] = IGNORED,
  ["and is unwound at its next wait"] = NO_GRACE,
  ["keeps the socket's own timeout"] = NO_GRACE,
  ["because the new code takes over its work"] = NO_GRACE,
  ["refuses a grace that is no duration"] = NO_GRACE,
  ["docs/guide/replication.md does what it says"] = "an entry names the first release, so the indexes rise by one",
  ["are tried by a dry run"] = "a dry run no longer guesses which workers `start` opens",
  ["because it may hold a lock"] = "a dropped LuaSocket connection is always collected",
}, steps = {
  -- This helper replaces an internal module, which has another function now. It also overwrites package.searchers,
  -- which a simulated `require` now uses.
  ["spec/support/simulated_cli.lua"] = { "env%.package%.searchers = [^\n]*", [[
    env.package.loaded["lunode.posix"].replace = nothing
    table.insert(env.package.searchers, 3, env.package.searchers[2])]] },
  -- Another seed finds the bug first, and seed 4 loses another key.
  ["README.md"] = { 'key "k2" is not', 'key "k…" is not' },
  ["docs/guide/tutorial-node.md"] = { ".+", update_seeds },
  -- The same files get another name as a release.
  ["spec/docs/cluster_guide_spec.lua"] = { ':gsub%("cluster %%x%+"', ':gsub("release %%x+", "release")%0' },
  ["spec/service/tables/tables_spec.lua"] = { '{ "", "AA", "____" }', "{}" }, -- text that is no cursor is refused
  ["spec/node/custom/forwarding_spec.lua"] = { "on_rome = print, [^\n]*", "" },
  ["spec/workers/workers_spec.lua"] = { "call:cancel%(%)", "pool.workers[1].process:kill()" },
  -- A token needs `exp`, unless its verifier waives that.
  ["spec/jwt/jwt_spec.lua"] = { "jwt%.verify(%b())", waive_exp },
  ["spec/jwt/key_set_spec.lua"] = { "jwt%.verify(%b())", waive_exp },
  ["examples/events.lua"] = { 'audience = "events"', "%0, require_exp = false" },
  -- A violated history fails a test that does not allow it.
  ["spec/examples/primary_backup_spec.lua"] = { 'other one dead", {', '%0 allow = { "had a violation" },' },
  -- A `put` raises an error on a full disk.
  ["examples/line_store.lua"] = {
    'last = last %+ 1\n  db:put%("last", tostring%(last%)%)', 'db:put("last", tostring(last + 1)) last = last + 1',
  },
  ["docs/guide/replication.md"] = { "cancel_timers = true,", "" },
  ["docs/guide/libraries.md"] = { "install { [%w ,=]*collect = true }", "install()" },
  ["spec/socket/tcp_spec.lua"] = { "socket%.install { collect = true }", "" },
  -- A handler's sleep outlasts its client.
  ["spec/rpc/rpc_spec.lua"] = { "task%.sleep%(60%)", "task.while_connected(task.sleep, 60)" },
  ["spec/http/server_spec.lua"] = { "pcall%(task%.sleep, 50%)", "pcall(task.while_connected, task.sleep, 50)" },
  ["docs/guide/security.md"] = { "%-%-data tls %-%-tls%-clients yes", "%0 --tls-auth-clients no" },
} }

describe("a project that `lunode new` of 0.11.0 has created passes its spec:", function()
  local bin = releases.build(RELEASE)
  for _, kind in ipairs(tier.sample({ "server", "node", "service" }, "node")) do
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
