-- Rolling upgrades from 0.10.0 and 0.6.0.

local data = require "spec.support.data"
local releases = require "spec.support.releases"
local shell_page = require "spec.support.shell_page"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local upgrade = require "spec.released.upgrade"

local RELEASE = "734f1e8c"

upgrade.describe(RELEASE)

if tier.is_full then
  upgrade.describe "ea1a502e"
  upgrade.describe_refusal "5804374b" -- raft/links/versions_spec.lua needs no build of 0.5.0
end

it("docs/guide/upgrade.md does what it says", function()
  local released, dir = releases.build(RELEASE), tmp.dir()
  if not released then
    return pending "this checkout has no such history"
  end
  data.sh('ln -s "$(realpath %s)" %s', released:match "^(.*)/bin/", dir .. "/old")
  shell_page.follow("docs/guide/upgrade.md", dir)
end)
