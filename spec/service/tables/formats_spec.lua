-- Tables of every released format open whole: the samples of spec/formats/tables/.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

for archive in data.sh("ls spec/formats/tables/*/*.tar.gz"):gmatch "[^\n]+" do
  it(archive .. " has its records and indexes, and finishes filling one", function()
    local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
    data.sh("tar -xzf %s -C %s", archive, dir)
    local code, out = lunode.run { "check", dir .. "/data" }
    assert.equal(0, code, out)
    lunode.start { "run", dir .. "/people.lua", "--data", dir .. "/data", "--listen", address }
    local client <close> = service.connect({ address }, { timeout = 60 })
    local ids = {}
    for i, record in ipairs(assert(client:on("page", "by_score")).records) do
      ids[i] = record.id
    end
    assert.same({ "p4", "p5", "p2", "p6", "p1", "p3" }, ids)
    assert.same({ id = "p3", email = "3\0@x", phone = 3, is_active = true, score = math.maxinteger },
      client:on("find", "email", "3\0@x"))
    assert.equal("p2", client:on("find", "by_score", true, -1.5).id)
    assert.equal("EAGAIN", select(2, client:on("find", "phone", 1)).code)
    assert(client:on("update", "p6", { phone = 6 }))
    assert.equal("p1", wait.till(function()
      return client:on("find", "phone", 1)
    end, 30, "the index").id)
  end)
end
