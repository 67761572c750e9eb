-- The node beside the real redis-server: exchanges that are written down, as generated ones would seldom come there.
-- Every byte of every reply is compared, those of errors too.
local exchanges = require "spec.support.exchanges"
local lunode = require "spec.support.lunode"
local redis = require "spec.support.redis"

local NAME = "are answered as redis-server does, to the byte: "

local function assert_same(real, node, exchange)
  local difference = exchanges.find_difference(real, node, exchange[2])
  assert(not difference, difference)
end

describe("written exchanges about the server", function()
  for _, exchange in ipairs(require "spec.support.commands_written") do
    it(NAME .. exchange[1], function()
      local node = lunode.kv()
      assert_same(redis.reference(), node, exchange)
      assert.equal(0, node:stop(), node.process:stderr())
    end)
  end
end)

for _, subject in ipairs(exchanges.SUBJECTS) do
  describe("written exchanges about " .. subject[1], function()
    local real, node

    setup(function()
      real, node = redis.reference(), lunode.kv()
    end)

    teardown(function()
      assert.equal(0, node:stop(), node.process:stderr())
    end)

    for _, exchange in ipairs(subject[2]) do
      it(NAME .. exchange[1], function()
        assert_same(real, node, exchange)
      end)
    end
  end)
end
