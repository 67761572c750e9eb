-- The store of a custom node: its syncs, the output that waits for them, and its scans.
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local function start(body, count, world)
  world = world or sim.new()
  local cluster = world:cluster(tmp.write(tmp.dir() .. "/node.lua", ([[
    local loop, node, task = require "lunode.loop", require "lunode.node", require "lunode.task"
    return node.define { name = "test", start = function(self) %s end }]]):format(body)), count or 1)
  world:run(1)
  return world, cluster
end

local function slow_disk(world, seconds)
  world:fault { kind = "disk_latency", nodes = { "n1" }, seconds = seconds, duration = 1000 }
end

-- A client that sends the lines to n1. Returns what it receives there and on its own port, with "." for the end.
local function client(world, lines, interval)
  local got = { text = "" }
  world:node("client", function()
    local function on_read(_, data) got.text = got.text .. data end
    require("lunode.tcp_server").listen("0.0.0.0", 9000, { on_read = on_read })
    local conn = require("lunode.tcp_client").connect("n1", 7000, {
      on_read = on_read, on_close = function(conn) on_read(conn, ".") end,
    })
    require("lunode.loop").timer(0, function() conn:write(lines) end, interval)
  end)
  return got
end

describe("output that follows a write", function()
  for name, body in pairs {
    ["a reply"] = "on_message = function() put() return 'ok' end",
    ["a reply that was queued just before it"] = "on_message = function(conn) conn:write 'ok' put() end",
    ["the end of a connection"] = "on_message = function(conn) put() conn:close() end",
    ["a shutdown"] = "on_message = function(conn) put() conn:shutdown() end",
    ["a reply on a connection with timeouts"] =
      "idle_timeout = 0.3, read_timeout = 0.2, on_message = function() put() return 'ok' end",
    ["a reply from before_sleep"] = [[on_message = function(conn)
      local hook hook = loop.before_sleep(function() hook:close() put() conn:write "ok" end) end]],
    ["a message from on_writable"] = [[high = 1, low = 1, on_message = function(conn) conn:write "  " end,
      on_writable = function(conn) put() conn:set { high = 100 } conn:write "ok" end]],
    ["a message from on_close, on the script's own connection"] = [[on_message = function(conn) conn:abort() end,
      on_close = function() put() require("lunode.tcp_client").connect("client", 9000, {}):write "ok" end]],
  } do
    it("waits for the sync if it is " .. name, function()
      local world, cluster = start(([[local function put() self.store:put("k", 7) end
        self:listen { decoder = "line", %s }]]):format(body))
      assert(cluster:reload())
      slow_disk(world, 1)
      local got, expected = client(world, "go\n"), body:find "ok" and "ok" or "%."
      assert(world:run_until(function() return got.text:find(expected) end, 5))
      world:crash "n1"
      world:restart "n1"
      world:run(5)
      assert.equal(7, cluster:get "n1".store:get "k")
    end)
  end

  it("waits until a self:replicate member has noted that its store may no longer be replaced", function()
    local world = start([[self:replicate { apply = print, restore = print, snapshot = function() return "" end }
      self:listen { decoder = "line", on_message = function()
        for _ = 1, 50 do require("lunode.file").write("busy", "", { callback = function() end }) end
        self.store:put("k", 7)
        return "ok"
      end }]], 3)
    local got, files = client(world, "go\n"), world:get "n1".disk.files
    assert.equal("1 empty test n1\n", files["./USAGE"])
    assert(world:run_until(function() return got.text:find "ok" end, 5))
    assert.equal("1 used test n1\n", files["./USAGE"])
  end)
end)

describe("a slow sync", function()
  local COUNTER = [[
    local state = self.state
    state.ticks, state.count, state.lost = 0, 0, 0
    loop.timer(0.1, function() state.ticks = state.ticks + 1 end, 0.1)
    self.peers:listen { on_close = function() state.lost = state.lost + 1 end }
    self:listen { decoder = "line", on_message = function()
      state.count = state.count + 1
      self.store:put("count", state.count)
      for _, id in ipairs(self.members) do self.peers:write(id, state.count) end
      return tostring(state.count)
    end }]]

  it("stops neither timers, input nor replies, and cuts no link", function()
    local world, cluster = start(COUNTER, 2)
    slow_disk(world, 5)
    local got = client(world, "add\n", 0.1)
    world:run(21)
    local state = cluster:get "n1".state
    assert.is_true(state.ticks > 210 and state.count > 200)
    assert.same({ 0, 0 }, { state.lost, cluster:get "n2".state.lost })
    local acknowledged = tonumber(got.text:match "(%d+)\n$")
    assert.is_true(acknowledged > 140 and acknowledged < 160, acknowledged)
  end)

  it("makes the loop wait instead of collecting writes without bound", function()
    local world, cluster = start [[
      local value, state = ("x"):rep(1 << 20), self.state
      state.count = 0
      self:listen { decoder = "line", on_message = function()
        state.count = state.count + 1
        self.store:put("k" .. state.count, value)
      end }]]
    slow_disk(world, 10)
    client(world, "add\n", 0.01)
    world:run(5)
    local count = cluster:get "n1".state.count
    assert.is_true(count > 20 and count < 40, count)
  end)

  it("is awaited by store:sync, after which a datagram may leave", function()
    local world, cluster = start [[self:listen { decoder = "line", on_message = function()
      self.store:put("k", 7)
      loop.timer(0.1, function()
        self.store:sync()
        loop.defer(function() self.state.is_synced = true end)
      end)
    end }]]
    slow_disk(world, 1)
    client(world, "go\n")
    assert(world:run_until(function() return cluster:get "n1".state.is_synced end, 5))
    world:crash "n1"
    world:restart "n1"
    world:run(5)
    assert.equal(7, cluster:get "n1".store:get "k")
  end)
end)

describe("a slow sync of a Raft leader's own store", function()
  local function leader_with_slow_disk(seconds)
    local world, cluster = start([[local state = self.state
      state.raft = self:replicate { restore = print, snapshot = function() return "" end,
        apply = function() state.has_entry = true end }
      loop.timer(0.1, function()
        if state.is_due then
          state.is_due = self.store:put("k", 1)
          state.raft:propose("k is stored", function() end)
        end
      end, 0.1)]], 3)
    world:run(5)
    local id = cluster:get "n1".state.raft:status().leader
    local other = cluster:get(id == "n1" and "n2" or "n1").state
    world:fault { kind = "disk_stall", nodes = { id }, duration = seconds }
    cluster:get(id).state.is_due = true
    return world, other, other.raft:status().term
  end

  it("holds its entries, but not its heartbeats", function()
    local world, other, term = leader_with_slow_disk(4)
    world:run(3.9)
    assert.is_nil(other.has_entry)
    world:run(2)
    assert.same({ true, term }, { other.has_entry, other.raft:status().term })
  end)

  it("lets another member lead if it lasts", function()
    local world, other, term = leader_with_slow_disk(100)
    world:run(12)
    assert.is_true(other.raft:status().term > term)
  end)
end)

describe("a custom node's store", function()
  it("syncs a delete before it is acknowledged", function()
    local world, cluster = start [[self.state.found = self.store:get "k" or self.store:put("k", 1)
      self:listen { decoder = "line", on_message = function() self.store:delete "k" return "ok" end }]]
    slow_disk(world, 0.2)
    local got = client(world, "go\n")
    assert(world:run_until(function() return got.text:find "ok" end, 5))
    world:crash "n1"
    world:restart "n1"
    world:run(10)
    assert.is_nil(cluster:get "n1".state.found)
  end)

  for _, size in ipairs { 1, 256 << 10, 17 << 20 } do
    it(("keeps a finished iteration of %d bytes when the process dies during a sync"):format(size), function()
      local world, cluster = start(([[self:listen { decoder = "line", on_message = task.handler(function()
        for i = 1, 2 do
          self.store:put("k" .. i, ("x"):rep(%d))
          task.yield() task.yield()
        end
        os.exit(0)
      end) }]]):format(size))
      slow_disk(world, 0.2)
      client(world, "go\n")
      assert(world:run_until(function() return world:get "n1".exit_code end, 5))
      world:restart "n1"
      world:run(10)
      assert.equal(size, #cluster:get "n1".store:get "k2")
    end)
  end

  it("refuses an assignment, which would store nothing", function()
    local _, cluster = start "function self.store.own_method() end"
    for _, key in ipairs { "k", "handle", "get", 1 } do
      assert.error_matches(function() cluster:get "n1".store[key] = {} end, "use self.store:put")
    end
  end)

  sim_it("keeps the writes of an iteration together", { seeds = 6 }, function(world)
    local _, cluster = start([[
      self.state.found = { self.store:get "timer", self.store:get "hook" }
      local count = self.store:get "timer" or 0
      local function tick()
        count = count + 1
        self.store:put("timer", count)
        local hook hook = loop.before_sleep(function() hook:close() self.store:put("hook", count) end)
      end
      loop.timer(0.9, tick, 0.001)]], 1, world)
    world:crash "n1"
    world:restart "n1"
    world:run(0.1)
    local found = cluster:get "n1".state.found
    assert.equal(assert(found[1]), found[2])
  end)

  local PUT = 'self:listen { decoder = "line", on_message = function() self.store:put("k", 1) return "ok" end }'

  it("ends the process without a reply on disk_eio", function()
    local world = start(PUT)
    world:fault { kind = "disk_eio", nodes = { "n1" }, duration = 1000 }
    local got = client(world, "go\n")
    assert(world:run_until(function() return world:get "n1".exit_code end, 1))
    world:run(1)
    assert.same({ 1, "." }, { world:get "n1".exit_code, got.text })
  end)

  it("exits if disk_enospc refuses a put, which is no error of the script", function()
    local world = start(PUT)
    world:fault { kind = "disk_enospc", nodes = { "n1" }, duration = 1000 }
    local got = client(world, "go\n")
    world:run(1)
    assert.same({ 1, ".", {} }, { world:get "n1".exit_code, got.text, world.failures })
  end)

  for _, kind in ipairs { "disk_enospc", "disk_eio" } do
    it("exits at a start during " .. kind .. ", which is no error of the script", function()
      local world = start [[self.store:put("k", 1) assert(self.store:get "k")]]
      world:crash "n1"
      world:fault { kind = kind, nodes = { "n1" }, duration = 1000 }
      world:restart "n1"
      world:run(1)
      assert.same({ 1, {} }, { world:get "n1".exit_code, world.failures })
    end)
  end

  it("raises a failed read of a state machine's store too", function()
    local world, cluster = start [[
      self:replicate { apply = function() end, attach = function(store)
        self.state.rows = store
        if store:applied() == 0 then store:put("unread", "100") end
        return true
      end }]]
    world:run(5)
    cluster:stop "n1"
    world:restart "n1"
    world:run(0.5)
    world:fault { kind = "read_error", nodes = { "n1" } }
    local rows = cluster:get "n1".state.rows
    local ok, err = pcall(rows.get, rows, "unread")
    assert.same({ false, "EIO" }, { ok, err.code })
  end)

  it("goes on deleting and restarting on a full disk after its log has no room left", function()
    local world = sim.new()
    local cluster = world:cluster(tmp.write(tmp.dir() .. "/node.lua", [[
      local log = require "lunode.raft.guarded_log"
      local open = log.open
      function log.open(dir, options, ...)
        options.segment_size = 4096
        return open(dir, options, ...)
      end
      return require("lunode.node").define { name = "test", start = function() end }]]), 1)
    local function restart()
      world:crash "n1"
      world:restart "n1"
      world:run(1)
      return cluster:get "n1".store
    end
    world:run(1)
    cluster:get "n1".store:put("kept", 1)
    world:run(1)
    local fault = world:fault { kind = "disk_enospc", nodes = { "n1" } }
    for i = 1, 400 do
      cluster:get "n1".store:delete("k" .. i)
      world:run(0.01)
    end
    assert.equal(1, restart():get "kept")
    cluster:get "n1".store:delete "kept"
    world:run(1)
    fault:stop()
    world:run(1)
    cluster:get "n1".store:put("new", 2)
    world:run(0.1)
    assert.same({ "new", 2 }, restart():collect())
  end)

  it("deletes in transactions while its log is full", function()
    local world = sim.new { seed = 1 }
    local cluster = world:cluster(tmp.write(tmp.dir() .. "/test.lua", [[
      local log = require "lunode.raft.guarded_log"
      local open = log.open
      function log.open(dir, options, ...)
        options.segment_size = 4096
        return open(dir, options, ...)
      end
      return require("lunode.node").define { name = "test", start = function() end }]]), 1)
    world:run(1)
    local store = cluster:get "n1".store
    for i = 1, 400 do
      store:put("k" .. i, i)
      world:run(0.001)
    end
    world:fault { kind = "disk_enospc", nodes = { "n1" } }
    for i = 1, 400 do
      store:transaction(store.delete, store, "k" .. i)
      world:run(0.001)
    end
    assert.same({}, store:collect())
  end)

  it("reports an error of the script at a start on a full disk", function()
    local world = start [[assert(not self.store:get "k", "a bug of recovery") self.store:put("k", 1)]]
    world:run(3)
    world:crash "n1"
    world:fault { kind = "disk_enospc", nodes = { "n1" }, duration = 1000 }
    world:restart "n1"
    assert.error_matches(function() world:run(1) end, "a bug of recovery")
  end)

  it("scans by prefix, backwards and up to a limit", function()
    local _, cluster = start [[
      for _, key in ipairs { "", "a", "a\xFF", "a\xFF\xFF", "b", "\xFF", "\xFF\xFFz" } do
        self.store:put(key, false)
      end]]
    local store = cluster:get "n1".store
    local function keys(step)
      local list = {}
      for key, value in step do list[#list + 1] = value == false and key end
      return list
    end
    assert.same({ "a\xFF", "a\xFF\xFF" }, keys(store:scan_prefix "a\xFF"))
    assert.same({ "\xFF\xFFz", "\xFF" }, keys(store:scan_prefix("\xFF", { reverse = true })))
    assert.equal(7, #keys(store:scan_prefix ""))
    assert.same({ "a\xFF\xFF", "a\xFF" }, keys(store:scan("a", "b", { reverse = true, limit = 2 })))
    assert.same({}, keys(store:scan(nil, nil, { limit = 0 })))
    assert.error_matches(function() store:scan("a", "b", { revers = true }) end, "did you mean reverse")
    assert.error_matches(function() store:scan("a", "b", { limit = -1 }) end, "non%-negative")
  end)

  it("cannot be encoded, because it would look empty", function()
    local _, cluster = start [[
      self.store:put("a", 1)
      self.state.json = pcall(require("lunode.json").encode, self.store)
      self.state.msgpack = pcall(require("lunode.msgpack").encode, self.store)]]
    assert.same({ json = false, msgpack = false }, cluster:get "n1".state)
  end)

  it("returns a value that exceeds the limits of a message", function()
    local _, cluster = start [[
      self.store:put("list", require("lunode.msgpack").array { n = 1200000 })
      self.state.sizes = { #self.store:get "list", #select(2, self.store:scan()()) }]]
    assert.same({ 1200000, 1200000 }, cluster:get "n1".state.sizes)
  end)
end)
