-- The examples, the guides' snippets and the user-level specs of earlier releases pass unedited with this binary.

local lunode = require "spec.support.lunode"
local releases = require "spec.support.releases"
local tmp = require "lunode.test.tmp"

-- Under spec/, without "_spec.lua".
local FILES = [[
  examples examples_cluster examples_flags examples_gossip examples_jobs examples_more examples_orders
  examples_primary_backup examples_replicated_counter examples_services examples_webchat
  guide readme testing_guide cli/cluster_guide rpc/guide service/guide
  http/client http/server json msgpack redis rpc task
]]
local ADDED_IN_0_3 = "examples_contacts examples_dynamo examples_relay node/custom repl/tutorial"
local ADDED_IN_0_4 = " node/forwarding node/replicated_log service/guide_clients"

local OPERATIONS_PAGE = "docs/guide/operations.md does what it says, in line 8"
local DUMP = "`lunode dump` prints a newer format number"
local CLUSTER_PAGE = "docs/guide/cluster.md has blocks that do what it says, one after the other"
local RECOVER = "`lunode cluster recover` counts one uncommitted entry, where the page expects several entries"

-- `exceptions` has the tests that may fail, with the reasons.
local RELEASES = {
  { commit = "42858d0a", files = FILES, exceptions = {
    [OPERATIONS_PAGE] = DUMP,
    [CLUSTER_PAGE] = RECOVER,
  } },
  { commit = "8d8b2fbf", files = FILES .. ADDED_IN_0_3, exceptions = {
    ["docs/testing.md does what it says, in line 244"] = "the report of a simulated test also counts its faults",
    [OPERATIONS_PAGE] = DUMP,
    [CLUSTER_PAGE] = RECOVER,
  } },
  { commit = "b12de32b", files = FILES .. ADDED_IN_0_3 .. ADDED_IN_0_4, exceptions = {} },
}

for _, release in ipairs(RELEASES) do
  describe("the release " .. release.commit, function()
    for name in release.files:gmatch "%S+" do
      local file = ("spec/%s_spec.lua"):format(name)
      it("still passes " .. file, function()
        local dir = tmp.dir()
        if not releases.extract(release.commit, dir) then
          return pending "this checkout has no such history"
        end
        local _, out, err = lunode.run { "test", "--tap", "--timeout", "120", file, cwd = dir, seconds = 600 }
        assert(out:find "\n1%.%.[1-9]", out .. err)
        for at, test in out:gmatch "\n()not ok %d+ %- ([^\n]*)" do
          assert(release.exceptions[test:sub(#file + 3)], out:sub(at, at + 4000))
        end
      end)
    end
  end)
end
