-- Rolling upgrades from 0.7.0 and 0.6.0.

local data = require "spec.support.data"
local releases = require "spec.support.releases"
local shell_page = require "spec.support.shell_page"
local tmp = require "lunode.test.tmp"
local upgrade = require "spec.released.upgrade"

local RELEASE = "b1f2c090"
local IS_FULL = os.getenv "LUNODE_FULL" == "1"

-- These differ little from another kind: the one with a custom command, and the snapshot machine.
local VARIANTS = { ["kv cluster"] = true, ["machine with fields of its own"] = true }

upgrade.describe(RELEASE, function(kind)
  return IS_FULL or not VARIANTS[kind.name]
end)

-- Only this kind moves slots to and from a shard of 0.6.0, which does not know the questions about releases.
-- guarantees/releases_later_spec.lua and lives/ run the other code for members of 0.6.0.
upgrade.describe("ea1a502e", function(kind)
  return IS_FULL or kind.name == "sharded service"
end)

if IS_FULL then -- raft/links/versions_spec.lua needs no build of 0.5.0
  upgrade.describe_refusal "5804374b"
end

it("docs/guide/upgrade.md does what it says", function()
  local released, dir = releases.build(RELEASE), tmp.dir()
  if not released then
    return pending "this checkout has no such history"
  end
  data.sh('ln -s "$(realpath %s)" %s', released:match "^(.*)/bin/", dir .. "/old")
  shell_page.follow("docs/guide/upgrade.md", dir)
end)
