-- The manifests of `lunode up`. `up-backup.json` is from `lunode backup` on the directory of `lunode up --members 2`,
-- and `up-restored.json` from `lunode restore` on that backup.

local data = require "spec.support.data"
local layouts = require "lunode.command.up_layout"
local lunode = require "spec.support.lunode"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

describe("the manifest of `lunode up`", function()
  local function options_of_second_member(dir)
    local nodes, layout = task.run(layouts.members, dir)
    return table.concat(layouts.node_options(layout, nodes[2], dir), " ")
  end

  it("has only founders in format 1", function()
    local options = options_of_second_member "spec/formats/up-1"
    assert.matches("--cluster-init n1=127.0.0.1:6390,n2=127.0.0.1:6391", options, 1, true)
  end)

  it("has members that join in format 2", function()
    assert.matches("--join 127.0.0.1:6390 ", options_of_second_member "spec/formats/up-2", 1, true)
  end)
end)

describe("the layout of a `lunode up` cluster in format 2", function()
  local dir

  local function succeeds(...)
    local code, out, err = lunode.run { cwd = dir, ... }
    assert.equal(0, code, out .. err)
  end

  -- The refusal describes the stored layout, and needs none of the sample's ports.
  local function assert_two_members(name)
    local code, _, err = lunode.run { cwd = dir, "up", "--data", name, "--members", "3" }
    assert.equal(1, code, err)
    assert.matches("holds a cluster of lunode kv with --members 2 --groups 1 --listen 127.0.0.1:24300,", err, 1, true)
  end

  lazy_setup(function()
    dir = tmp.dir()
    assert.equal(0, lunode.kv { dir = dir .. "/data" }:stop())
  end)

  it("is restored from a backup's `up-backup.json`", function()
    succeeds("backup", "data", "copy")
    data.sh("cp spec/formats/up-2/up-backup.json %s/copy", dir)
    succeeds("restore", "copy", "restored")
    assert_two_members "restored"
  end)

  it("is read from a restored directory's `up-restored.json`", function()
    data.sh("cp spec/formats/up-2/up-restored.json %s/data", dir)
    assert_two_members "data"
  end)
end)
