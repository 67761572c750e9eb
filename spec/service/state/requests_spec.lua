-- The expiry of a service's deduplication records.
local requests = require "lunode.service.state.requests"
local stores = require "lunode.store"

describe("the sweep of deduplication records", function()
  it("keeps a record that came back renewed from another shard, until its new expiry", function()
    local store <close> = assert(stores.open(nil, { engine = "memory" }))
    local rows = setmetatable({ store = store }, { __index = function(_, name)
      return function(_, ...) return store[name](store, ...) end
    end })
    local call = { name = "pay", packed = "", request = { id = requests.id_of("pay", "k"), key = "k", user = "ann" } }
    local function is_known()
      return not requests.find(rows, call, "account", 1)
    end
    local record = requests.find(rows, call, "account", 1)
    requests.remember(rows, record, call, 0, 10)
    requests.remember(rows, record, call, 20000, 10) -- the index row of the first one is still there
    requests.sweep(rows, 25000, nil, true)
    assert.is_true(is_known())
    requests.sweep(rows, 35000, nil, true)
    assert.is_false(is_known())
  end)
end)
