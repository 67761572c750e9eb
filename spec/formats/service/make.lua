-- Makes the samples of a format of service entries, with a build that writes this format:
--
--   ENTRIES=1 LUNODE_BIN=path/to/lunode lunode test spec/formats/service/make.lua
--
-- Each archive in entries-N/ has the script, data directories as killed members left them, and what the members had
-- answered (expected.msgpack). Existing archives are never made again. spec/service/state/formats_spec.lua opens them.

local data = require "spec.support.data"
local etcd = require "spec.support.etcd"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local msgpack = require "lunode.msgpack"
local ports = require "lunode.test.ports"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local ENTRIES = assert(os.getenv "ENTRIES", "ENTRIES names the format")
local CENTURY = 100 * 365 * 86400

local function new_sample(is_spread)
  local dir = tmp.dir()
  local script = tmp.read "spec/formats/service/shop.lua":gsub("SPREAD = false", "SPREAD = " .. tostring(is_spread))
  tmp.write(dir .. "/shop.lua", script)
  return dir
end

local function start(dir, name, ...)
  local node = { address = "127.0.0.1:" .. ports.free(), http = "127.0.0.1:" .. ports.free() }
  local words = { "run", dir .. "/shop.lua", "--data", dir .. "/" .. name, "--listen", node.address, "--http-listen",
    node.http, ... }
  function node.start()
    node.process = lunode.start(words)
  end
  function node.stop(signal)
    node.process:kill(signal)
    node.process:wait(30)
  end
  node.start()
  node.client = service.connect({ node.address }, { timeout = 30 })
  return node
end

local function post(node, name, body, headers)
  return http.request("POST", ("http://%s/%s"):format(node.http, name), { body = body, headers = headers })
end

local function write(node, key, round)
  local shop = node.client
  assert(shop:add(key, 1))
  assert(shop:put(key, "table" .. round, { 1, 2.5, "three", { four = true } }))
  assert(shop:put(key, "long-lived" .. round, "here", CENTURY))
  assert(shop:put(key, "deleted", round == 1 or nil))
  assert(shop:call("service.acl", { "SETUSER", "user" .. round, "on", ">pw", "~*", "+rows" }))
  local response = post(node, "add", ('["%s", 10]'):format(key), { ["Idempotency-Key"] = key .. round })
  return { key = key .. round, body = assert(response.status == 200 and response.body) }, assert(shop:id(key))
end

-- Some of it in the store, and the rest only in the log.
local function fill(nodes, keys)
  local expected = {}
  for round = 1, 2 do
    for _, key in ipairs(keys) do
      expected[key] = expected[key] or { requests = {} }
      expected[key].requests[round], expected[key].id = write(nodes[1], key, round)
    end
    for _, node in ipairs(round == 1 and nodes or {}) do
      node.stop "TERM"
      node.start()
    end
  end
  for _, key in ipairs(keys) do
    expected[key].rows = assert(nodes[1].client:rows(key))
    assert(nodes[1].client:put(key, "short-lived", "gone", 1))
  end
  return expected
end

local function keep(dir, name, expected, nodes)
  for _, node in ipairs(nodes) do
    node.client:close()
    if node.process:is_alive() then
      node.stop "KILL"
    end
  end
  local place = "spec/formats/service/entries-" .. ENTRIES
  local archive = ("%s/%s.tar.gz"):format(place, name)
  assert(not data.exists(archive), archive .. " is there already")
  tmp.write(dir .. "/expected.msgpack", msgpack.encode(expected))
  data.sh("find %s -type s -delete && mkdir -p %s", dir, place)
  data.sh("tar -C %s --sparse --owner=0 --group=0 -c . | gzip -9n >%s", dir, archive)
end

local function start_with_ballast(dir)
  local node = start(dir, "data")
  assert.is_nil(select(2, node.client:ballast(110))) -- more than one entry of format 2 holds
  return node
end

describe("the samples of a service", function()
  it("are made standalone", function()
    local dir = new_sample(false)
    local node = start_with_ballast(dir)
    local expected = fill({ node }, { "a" })
    assert.is_nil(select(2, node.client:ballast(110)))
    keep(dir, "standalone", expected, { node })
  end)

  it("are made as a continuous backup", function()
    local dir = new_sample(false)
    local node = start(dir, "data")
    assert(node.client:ticks())
    local copier = lunode.start { "backup", "--continuous", dir .. "/data", dir .. "/backup" }
    local function wait_for_backup()
      local last = tonumber((select(2, lunode.run { "attach", dir .. "/data", "-e", "status().applied" })))
      wait.till(function()
        local _, text = lunode.run { "check", dir .. "/backup" }
        return tonumber(text:match "%(entry (%d+)%)\n$" or 0) >= last
      end, 60, "the backup")
    end
    wait_for_backup()
    local expected = fill({ node }, { "a" })
    wait_for_backup()
    copier:kill "KILL"
    copier:wait(10)
    node.stop "KILL"
    data.sh("rm -r %s", dir .. "/data")
    keep(dir, "continuous", expected, { node })
  end)

  it("are made sharded", function()
    local dir, topology, nodes = new_sample(true), etcd.start().endpoints[1], {}
    for i, group in ipairs { "g1", "g2" } do
      local address = "127.0.0.1:" .. ports.free()
      nodes[i] = start(dir, group, "--id", "n1", "--cluster-listen", address, "--cluster-init", "n1=" .. address,
        "--topology", topology, "--group", group)
    end
    local function order(...)
      local code, out, err = lunode.run { "cluster", seconds = 60, env = { LUNODE_NODE = nodes[1].address }, ... }
      assert.equal(0, code, out .. err)
    end
    order "wait"
    order("add-group", "g1", "--yes")
    assert(nodes[1].client:put("a", "before the move", 1, CENTURY))
    assert(nodes[1].client:put("b", "before the move", 1, CENTURY))
    order("add-group", "g2", "--yes")
    keep(dir, "sharded", fill(nodes, { "a", "b" }), nodes)
  end)

  it("are made with deferred work and a migration that are unfinished", function()
    if ENTRIES == "1" then
      return pending "format 1 has neither"
    end
    local dir, script = tmp.dir(), tmp.read "spec/formats/service/unfinished.lua"
    tmp.write(dir .. "/shop.lua", script)
    local node = start(dir, "data")
    assert.is_nil(select(2, node.client:fill()))
    wait.till(function()
      return #node.client:call("service.failures", { "LIST" }) == 2
    end, 10, "the failures")
    tmp.write(dir .. "/shop.lua", (script:gsub("VERSION = 1", "VERSION = 2")))
    assert.equal(5, (lunode.run { "reload", dir .. "/data" }))
    wait.till(function()
      return select(2, lunode.run { "attach", dir .. "/data", "-e", "metrics().migrated_rows" }) == "700\n"
    end, 10, "the migration to stop")
    assert.is_nil(select(2, node.client:put("row/0900", 9000)))
    keep(dir, "unfinished", {}, { node })
  end)

  it("are made with a recorded error that has further fields", function()
    if tonumber(ENTRIES) < 4 then
      return pending "earlier formats record only the code and the message"
    end
    local dir = tmp.dir()
    tmp.write(dir .. "/shop.lua", [[return require("lunode.service").define { name = "refused", write = {
      pay = function(ctx) error { code = "EFUNDS", message = "too little", missing = 7, attempt = ctx:id() } end,
    } }]])
    local member = assert(service.start(dir .. "/shop.lua", { dir = dir .. "/data", listen = "127.0.0.1:0" }))
    member.writer.key_window = CENTURY -- longer than the option allows, so that the sample does not expire
    local client <close> = service.connect { member:address() }
    local _, err = client:call("pay", {}, { key = "k" })
    member:close()
    keep(dir, "refused", assert(err.data), {})
  end)

  -- Before 0.12.0, such keys shared their rows by default.
  it("are made with braces in a key, by a script that does not set `tags`", function()
    local dir = new_sample(true)
    local node = start(dir, "data")
    assert(node.client:add("ann", 100))
    local expected = { ["fans of {ann}"] = assert(node.client:add("fans of {ann}", 1)) }
    expected.ann = node.client:rows("ann").sum
    keep(dir, expected.ann == 100 and "tags-separate" or "tags-shared", expected, { node })
  end)

  -- These calls end the members of format 1, and again at each start.
  for name, body in pairs(ENTRIES == "1" and {
    add = "[" .. ("1,"):rep(1000000) .. "1]", scan_for_ever = "[]", raise_unprintable = "[]",
  } or {}) do
    it("are made unstartable by " .. name, function()
      local dir = new_sample(false)
      local node = start_with_ballast(dir)
      local expected = fill({ node }, { "a" })
      post(node, name, body)
      assert.not_equal(0, node.process:wait(20))
      node.start()
      assert.not_equal(0, node.process:wait(20))
      keep(dir, "fatal-" .. (name == "add" and "arguments" or name:gsub("_", "-")), expected, { node })
    end)
  end
end)
