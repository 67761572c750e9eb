-- A disk that fails for a while and then works again: the system takes what it could not write for written, and only a
-- reboot shows that it is not there. An ext4 on an image whose own file system runs out of space behind it.

local cleanup = require "lunode.test.cleanup"
local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local resp = require "lunode.resp"
local tmp = require "lunode.test.tmp"

local function mount(image)
  local dir = tmp.dir()
  local device = data.sh("losetup -f --show %s", image):gsub("\n", "")
  cleanup.add(function()
    data.sh("losetup -d %s", device)
  end)
  data.sh("mount %s %s", device, dir)
  cleanup.add(function()
    data.sh("umount -l %s", dir)
  end)
  return dir
end

-- Its journal has been written all around, so that room is there for it, and lacks for data alone.
local function thin_disk(behind)
  local image = behind .. "/image"
  data.sh("truncate -s 200M %s && mkfs.ext4 -q -J size=4 %s", image, image)
  local dir = mount(image)
  data.sh("dd if=/dev/zero of=%s bs=512 count=1500 oflag=sync status=none", dir .. "/journal")
  return dir, image
end

describe("a node whose disk has failed and works again", function()
  local behind, why = data.small_disk "48m"
  if not behind or not pcall(data.sh, "losetup -f") then
    return pending("no image can be mounted here: " .. (why or "no loop device"))
  end

  it("acknowledges nothing that the next power cut takes", function()
    local disk, image = thin_disk(behind)
    local node = lunode.kv { dir = disk .. "/data", "--sync", "always" }
    local client = node:client()
    assert.equal("OK", client:call("SET", "before", "1").ok)
    pcall(data.sh, "cat /dev/zero >%s", behind .. "/ballast")
    client:send(resp.command("SET", "failed", ("x"):rep(2000000)))
    assert.equal(1, node.process:wait(20))
    assert.is_truthy(node.process:stderr():find("the node stops: .*; the log is closed"), node.process:stderr())
    data.sh("rm %s", behind .. "/ballast")

    node:start()
    client = node:client()
    local found = client:call("EXISTS", "failed")
    assert.equal("OK", client:call("SET", "after", "1").ok)
    data.sh("cp --sparse=always %s %s", image, behind .. "/cut") -- what the disk has at this moment
    node:kill9()

    local survivor = lunode.kv { dir = mount(behind .. "/cut") .. "/data" }
    assert.same({ 1, found, 1 }, survivor:client():pipeline {
      { "EXISTS", "before" }, { "EXISTS", "failed" }, { "EXISTS", "after" },
    })
    assert.equal(0, survivor:stop())
  end)
end)
