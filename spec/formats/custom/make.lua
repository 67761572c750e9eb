-- Makes the sample of a format of a custom node's store, with a build that writes this format:
--
--   FORMAT=1 lunode test spec/formats/custom/make.lua
--   FORMAT=1 MEMBERS=1 lunode test spec/formats/custom/make.lua  # with that format of the member list
--
-- The archive has cell.lua and the data of a member that was killed. Existing archives are never made again.
-- spec/node/process_spec.lua opens them.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local rpc = require "lunode.rpc"
local tmp = require "lunode.test.tmp"

local FORMAT = assert(os.getenv "FORMAT", "FORMAT names the format")
local SCRIPT = [[
return require("lunode.node").define { name = "cell", start = function(self)
  self:serve {
    put = function(_, key, value) self.store:put(key, value) end,
    delete = function(_, key) self.store:delete(key) end,
    rows = function()
      local rows = {}
      for key, value in self.store:scan() do rows[#rows + 1] = { key, value } end
      return rows
    end,
  }
end }
]]

it("makes the sample", function()
  local members = os.getenv "MEMBERS"
  local archive = members and ("spec/formats/custom/members/format-%s/cell.tar.gz"):format(members)
    or ("spec/formats/custom/format-%s/cell.tar.gz"):format(FORMAT)
  local dir = tmp.dir()
  assert(not tmp.read(archive), "the sample exists")
  tmp.write(dir .. "/cell.lua", SCRIPT)
  local member = lunode.start {
    cwd = dir, "run", "cell.lua", "--listen", "127.0.0.1:0", "--no-console", table.unpack(members and {
      "--id", "n1", "--cluster-listen", "127.0.0.1:7001", "--cluster-init", "n1=127.0.0.1:7001,n2=127.0.0.1:7002",
    } or {}),
  }
  local peer <close> = rpc.peer("127.0.0.1:" .. lunode.port_of(member), { timeout = 30 })
  for _, row in ipairs {
    { "", false }, { "\0\xff", "\xff\0" }, { "gone", 1 }, { "identity", math.mininteger },
    { "row", { list = { 1.5, "x" }, [7] = true } },
  } do
    assert.is_nil(select(2, peer:call("put", row)))
  end
  assert.is_nil(select(2, peer:call("delete", { "gone" })))
  member:kill "KILL"
  member:wait(30)
  data.sh("mkdir -p %s && tar -czf %s --owner 0 --group 0 -C %s cell.lua data", archive:match ".*/", archive, dir)
end)
