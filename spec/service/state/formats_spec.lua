-- Data of every released format of service entries opens whole: the samples of spec/formats/service/.

local data = require "spec.support.data"
local etcd = require "spec.support.etcd"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local msgpack = require "lunode.msgpack"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function assert_runs(...)
  local code, out, err = lunode.run { ... }
  assert.equal(0, code, out .. err)
end

local function start(dir, name, ...)
  local node = { address = "127.0.0.1:" .. ports.free(), http = "127.0.0.1:" .. ports.free() }
  node.words = { "run", dir .. "/shop.lua", "--data", dir .. "/" .. name, "--listen", node.address, "--http-listen",
    node.http, ... }
  node.process = lunode.start(node.words)
  return node
end

local function assert_contents(node, expected, has_keys)
  local shop <close> = service.connect({ node.address }, { timeout = 60 })
  for key, known in pairs(expected) do
    wait.till(function()
      return not assert(shop:rows(key))["short-lived"]
    end, 30, "the row to expire")
    for round, request in ipairs(known.requests) do
      local user <close> = service.connect({ node.address }, { user = "user" .. round, password = "pw", timeout = 60 })
      assert.same(known.rows, user:rows(key))
      assert.equal("EPERM", select(2, user:add(key, 1)).code)
      if has_keys then
        assert.equal(request.body, http.request("POST", ("http://%s/add"):format(node.http), {
          body = ('["%s", 10]'):format(key), headers = { ["Idempotency-Key"] = request.key },
        }).body)
      end
    end
    assert.same(known.rows, shop:rows(key))
  end
end

local function write_on(node, expected, has_timer)
  local shop <close> = service.connect({ node.address }, { timeout = 60 })
  for key, known in pairs(expected) do
    assert.equal(known.rows.sum + 1, shop:add(key, 1))
    assert.is_true(shop:id(key) > known.id)
    known.rows = shop:rows(key)
  end
  local ticks = has_timer and shop:ticks()
  wait.till(function()
    return not has_timer or shop:ticks() > ticks
  end, 30, "the timer")
end

for archive in data.sh("ls spec/formats/service/*/unfinished.tar.gz"):gmatch "[^\n]+" do
  it(archive .. " finishes its deferred work and its migration, each once", function()
    local dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
    data.sh("tar -xzf %s -C %s", archive, dir)
    assert_runs("check", dir .. "/data")
    assert_runs("dump", dir .. "/data")
    lunode.start { "run", dir .. "/shop.lua", "--data", dir .. "/data", "--listen", address, env = { UNBLOCKED = "1" } }
    local client <close> = service.connect({ address }, { timeout = 60 })
    local failures = assert(client:call("service.failures", { "LIST" }))
    assert.equal(2, #failures)
    for _, failure in ipairs(failures) do
      assert.is_true(client:call("service.failures", { "RETRY", failure.id }))
    end
    local expected = { ["failed call"] = 1, ["overdue call"] = 1, ["failed effect"] = 1, ["pending effect"] = 1 }
    if not archive:find "entries%-[23]/" then
      expected["pending send"], expected["queued effect"] = 1, 1
    end
    wait.till(function()
      return pcall(assert.same, expected, client:rows "note/")
    end, 30, "the deferred work")
    assert.is_true(client:cancel_distant())
    local rows = assert(client:rows "row/")
    for i = 1, 1000 do
      assert.equal(10 * i, rows[("%04d"):format(i)])
    end
  end)
end

for archive in data.sh("ls spec/formats/service/*/refused.tar.gz"):gmatch "[^\n]+" do
  it(archive .. " answers a retry with the recorded error and its fields", function()
    local dir = tmp.dir()
    data.sh("tar -xzf %s -C %s", archive, dir)
    assert_runs("check", dir .. "/data")
    assert_runs("dump", dir .. "/data")
    local client <close> = service.connect({ start(dir, "data").address }, { timeout = 60 })
    local _, err = client:call("pay", {}, { key = "k" })
    assert.same({ "EFUNDS", "too little", (msgpack.decode(tmp.read(dir .. "/expected.msgpack"))) },
      { err.code, err.message, err.data })
  end)
end

for archive in data.sh("ls spec/formats/service/*/tags-*.tar.gz"):gmatch "[^\n]+" do
  it(archive .. " keeps the meaning of braces, until a script chooses another", function()
    local dir, is_shared = tmp.dir(), archive:find "shared" ~= nil
    data.sh("tar -xzf %s -C %s", archive, dir)
    assert_runs("check", dir .. "/data")
    assert_runs("dump", dir .. "/data")
    local script, node = tmp.read(dir .. "/shop.lua"), start(dir, "data")
    local shop <close> = service.connect({ node.address }, { timeout = 60 })
    local function sums()
      return { ann = assert(shop:rows "ann").sum, ["fans of {ann}"] = assert(shop:rows "fans of {ann}").sum }
    end
    local function reload(fields)
      tmp.write(dir .. "/shop.lua", (script:gsub('name = "shop",', "%0 " .. fields)))
      local code, out, err = lunode.run { "reload", dir .. "/data" }
      return code .. " " .. out .. err
    end
    local expected = msgpack.decode(tmp.read(dir .. "/expected.msgpack"))
    assert.same(expected, sums())
    assert.matches(is_shared and "^1 .*does not set `tags`" or "^0 ", reload "frees = {},")
    node.process:kill "KILL"
    node.process:wait(10)
    node.process = lunode.start(node.words)
    assert.same(expected, sums())
    assert.matches("^0 ", reload(("tags = %s,"):format(is_shared)))
    assert.same(expected, sums())
    assert.matches("^1 .*raise `version`", reload(("tags = %s,"):format(not is_shared)))
    assert.same(expected, sums())
    assert.matches("^0 .*has braces", reload(("version = 2, tags = %s,"):format(not is_shared)))
    assert.same({ ann = expected.ann, ["fans of {ann}"] = not is_shared and expected.ann or nil }, sums())
  end)
end

local SHOPS = data.sh "ls spec/formats/service/*/*.tar.gz | grep -v -e unfinished -e refused -e tags-"
for archive in SHOPS:gmatch "[^\n]+" do
  local format, kind = archive:match "([^/]+)/([^/]+)%.tar%.gz$"
  local names = kind == "sharded" and { "g1", "g2" } or { "data" }

  it(("a service's sample %s, %s, has what was acknowledged, and takes writes"):format(format, kind), function()
    local dir, nodes = tmp.dir(), {}
    data.sh("tar -xzf %s -C %s", archive, dir)
    local expected = msgpack.decode(tmp.read(dir .. "/expected.msgpack"))
    if kind == "continuous" then
      assert_runs("check", dir .. "/backup")
      assert_runs("restore", dir .. "/backup", dir .. "/data")
    end
    local topology = kind == "sharded" and etcd.start().endpoints[1]
    for i, name in ipairs(names) do
      assert_runs("check", dir .. "/" .. name)
      assert_runs("dump", dir .. "/" .. name)
      nodes[i] = topology and start(dir, name, "--id", "n1", "--cluster-listen", "127.0.0.1:" .. ports.free(),
        "--topology", topology, "--group", name) or start(dir, name)
    end
    local has_keys = format == "entries-1" -- in later formats they expire by the calendar
    assert_contents(nodes[1], expected, has_keys)
    write_on(nodes[1], expected, not topology)
    for _, node in ipairs(nodes) do
      node.process:kill "KILL"
      node.process:wait(10)
      node.process = lunode.start(node.words)
    end
    assert_contents(nodes[1], expected, has_keys)
    for i, node in ipairs(nodes) do
      node.process:kill "TERM"
      assert.equal(0, node.process:wait(30), node.process:stderr())
      assert_runs("check", dir .. "/" .. names[i])
    end
  end)
end
