-- The expiry of a service's deduplication records, and the lookups for them.
local hash = require "lunode.hash"
local requests = require "lunode.service.state.requests"
local stores = require "lunode.store"
local surveys = require "lunode.service.path.survey"

-- A writer whose rows go straight to the store, and that counts its lookups.
local function new_writer(store)
  local writer = {
    machine = { store = store, code_id = 1 }, executor = {}, cursors = {}, survey = surveys.new(), time = 0,
    key_window = 10, lookups = 0,
  }
  writer.pending = setmetatable({ store = store }, { __index = function(_, name)
    writer.lookups = writer.lookups + (name == "get" and 1 or 0)
    return function(_, ...) return store[name](store, ...) end
  end })
  return writer
end

local function new_call(key)
  return { name = "pay", packed = "", request = { id = requests.id_of("pay", key), key = key, user = "ann" } }
end

-- Returns the lookups that it took.
local function execute(writer, key, err)
  local call, before = new_call(key), writer.lookups
  local record = assert(requests.find(writer, call))
  call.err = err
  requests.remember(writer, record, call)
  return writer.lookups - before
end

describe("the sweep of deduplication records", function()
  it("keeps a record that came back renewed from another shard, until its new expiry", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    local writer, call = new_writer(store), new_call "k"
    local function is_known()
      return not requests.find(writer, call, "account")
    end
    local record = requests.find(writer, call, "account")
    requests.remember(writer, record, call)
    writer.time = 20000
    requests.remember(writer, record, call) -- the index row of the first one is still there
    requests.sweep(writer.pending, 25000, nil, true)
    assert.is_true(is_known())
    requests.sweep(writer.pending, 35000, nil, true)
    assert.is_false(is_known())
  end)
end)

describe("a new idempotency key", function()
  local CRASH = { code = "EHANDLER", message = "it crashed" }

  it("is recorded under its owner, and a crash under the code too", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    local writer = new_writer(store)
    writer.executor.rejection = { code = "ENO", message = "no" }
    for i, case in ipairs { { "ann" }, { "bob", writer.executor.rejection }, { "ann", CRASH, (">i8"):pack(1) } } do
      local call = new_call("key " .. i)
      call.request.user, call.err = case[1], case[2]
      requests.remember(writer, requests.find(writer, call), call)
      assert.is_string(store:get("\x40\0q" .. call.request.id .. (">i8"):pack(hash.of(1, case[1])) .. (case[3] or "")))
    end
  end)

  it("takes one lookup, and one more for each rare kind of record until the last of them is deleted", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    requests.convert(store, requests.NO_SLOT, requests.id_of("pay", "old"), "\1", 0)
    local writer, lookups = new_writer(store), {}
    execute(writer, "first crash", CRASH)
    writer.time = 1000
    execute(writer, "last crash", CRASH)
    writer = new_writer(store)
    writer.key_window = 1e6
    for i, time in ipairs { 1000, 11000, 12001, requests.KEY_WINDOW * 1000 + 2 } do
      writer.time = time
      requests.convert(store, 0, "later " .. i, "\1", time - 1 - requests.KEY_WINDOW * 1000) -- the sweep ends here
      lookups[2 * i - 1] = execute(writer, "before the sweep " .. i)
      writer.cursors.records = requests.sweep(writer.pending, time, writer.cursors.records, false)
      lookups[2 * i] = execute(writer, "after the sweep " .. i)
    end
    assert.same({ 3, 3, 3, 3, 3, 2, 2, 1 }, lookups)
  end)

  it("gets the failure of an expired crash, so that the sweep deletes no newer record of it", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    local first = new_writer(store)
    execute(first, "k", CRASH)
    for _, writer in ipairs { first, new_writer(store) } do
      writer.time = 10001
      assert.is_nil(requests.find(writer, new_call "k"))
    end
  end)

  it("takes three lookups only until a new leader has surveyed the records, a few with each call", function()
    local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
    local writer, slow_calls = new_writer(store), 0
    for i = 1, 1000 do
      assert.equal(1, execute(writer, "earlier " .. i))
    end
    writer = new_writer(store)
    for i = 1, 1000 do
      writer.time = i
      slow_calls = slow_calls + (execute(writer, "later " .. i) == 3 and 1 or 0)
    end
    assert.is_true(slow_calls > 400 and slow_calls <= 500, slow_calls)
  end)

  it("leaves a crash known throughout a survey, wherever its record is", function()
    for _, position in ipairs { 1, 172, 173, 300 } do
      local store <close> = assert(stores.open(nil, { engine = "memory", for_node = true }))
      local writer = new_writer(store)
      for i = 1, 300 do
        writer.time = i
        execute(writer, "key " .. i, i == position and CRASH or nil)
      end
      writer = new_writer(store)
      for _ = 1, 200 do
        assert.is_nil(requests.find(writer, new_call("key " .. position)))
      end
      assert.equal("", writer.cursors.survey)
    end
  end)
end)
