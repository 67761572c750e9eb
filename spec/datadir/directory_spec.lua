-- The offline tools take a directory for what it is, whatever rows a script has stored, and refuse later formats.
local lunode = require "spec.support.lunode"
local msgpack = require "lunode.msgpack"
local ports = require "lunode.test.ports"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"

local DRIVER = [[
  local task, msgpack = require "lunode.task", require "lunode.msgpack"
  local leads, rows = task.event(), nil
  local machine = %s
  local node = assert(require("lunode.raft.driver").open {
    id = "n1", cluster = "points", dir = arg[1], listen = arg[2], members = { n1 = arg[2] }, machine = machine,
    election_timeout = 0.1, on_role = function(role) if role == "leader" then leads:resolve() end end })
  task.spawn(function()
    leads:wait()
    if arg[3] then assert(node:propose(arg[3])) end
    assert(node:read())
    for key in rows:scan "" do io.write(key) end
    node:close()
  end)]]

local function succeed(...)
  local code, out, err = lunode.run { ... }
  assert(code == 0, out .. err)
  return out
end

-- Runs a bare driver that stores this value under each key, and returns its keys.
local function run_driver(value, dir, key)
  local machine = ([[{ attach = function(handle) rows = handle return true end,
    apply = function(entry) rows:put(entry.payload, %q) return true end }]]):format(value)
  return succeed("run", tmp.write(tmp.dir() .. "/driver.lua", DRIVER:format(machine)), dir,
    "127.0.0.1:" .. ports.free(), key)
end

local function set_rows(dir, rows)
  local handle <close> = assert(store.open(dir, { for_node = true }))
  for key, value in pairs(rows) do
    (value and handle.put or handle.delete)(handle, key, value or nil)
  end
  handle:advance(handle:applied() + 1)
  assert(handle:commit(true))
end

local CODE = msgpack.encode { "app.lua", "return 1", msgpack.array {} }

describe("the directory of a bare driver", function()
  for _, case in ipairs {
    { "a service's code", "c", CODE },
    { "a later keys format", "\xFFformat", "99" },
    { "a custom node's identity", "identity", msgpack.encode { 3, "name", "n1" } },
    { "a backup's header", "machine", msgpack.encode { 99, 1, "store" } },
    { "a list of three, and no record of its kind", "c", msgpack.encode { 1, 2, 3 }, is_old = true },
  } do
    local what, key, value = table.unpack(case)
    it("is checked, dumped, backed up and restored if it has a row like " .. what, function()
      local dir = tmp.dir() .. "/data"
      run_driver(value, dir, key)
      if case.is_old then
        set_rows(dir, { ["note/kind"] = false })
      end
      assert.matches("; 1 key,", succeed("check", dir))
      assert.not_matches("no commands", succeed("dump", dir))
      assert.matches("has no Redis keys", (select(3, lunode.run { "export", dir, dir .. ".rdb" })))
      succeed("backup", dir, dir .. ".copy")
      succeed("check", dir .. ".copy")
      succeed("restore", dir .. ".copy", dir .. ".new")
      assert.equal(key, run_driver(value, dir .. ".new"))
    end)
  end
end)

it("the backup of a key-value node is one, although a script has stored rows like those of other kinds", function()
  local node = lunode.kv {}
  node:client():call("SET", "a", "1")
  node:stop()
  set_rows(node.dir, { c = CODE, identity = msgpack.encode { 1, "name", "n1" } })
  local out = tmp.dir() .. "/out"
  succeed("backup", node.dir, out)
  assert.matches("exported 1 key", succeed("export", out, out .. ".rdb"))
end)

describe("every tool refuses a later format", function()
  for _, case in ipairs {
    { "of the keys", { ["\xFFformat"] = "99" } },
    { "of a service", { c = CODE, v = "\99" } },
    { "of a custom node", { identity = msgpack.encode { 99, "name", "n1" } } },
    { "of a machine's backup", { machine = msgpack.encode { 99, 1, "store" } } },
    { "of a member's metadata", { identity = msgpack.encode { version = 99 } } },
    { "of the kind", { ["note/kind"] = "queue" }, is_member = true },
  } do
    it(case[1], function()
      local dir = tmp.dir() .. "/data"
      if case.is_member then
        run_driver("v", dir, "k")
      end
      set_rows(dir, case[2])
      for _, verb in ipairs { "check", "dump", "backup", "restore", "export" } do
        local has_output = verb ~= "check" and verb ~= "dump"
        local code, _, err = lunode.run { verb, dir, has_output and dir .. ".out" or nil }
        assert.equal(1, code, verb)
        assert.matches("run a newer lunode", err)
      end
    end)
  end
end)

-- Starts a table machine, and waits for its one write.
local function start_scores()
  local dir = tmp.dir() .. "/data"
  local script = tmp.write(tmp.dir() .. "/scores.lua", [[
    return require("lunode.node").define { name = "scores", start = function(self)
      local raft = self:replicate { state = { scores = {} }, apply = function(state, command)
        state.scores[command.name] = command.points
        return true
      end }
      local task = require "lunode.task"
      task.spawn(function()
        while not raft:propose { name = "ada", points = 7 } do task.sleep(0.01) end
        io.stderr:write "applied\n"
      end)
    end }]])
  local address = "127.0.0.1:" .. ports.free()
  local node = lunode.start { "run", script, "--data", dir, "--listen", "127.0.0.1:0", "--id", "n1",
    "--cluster-listen", address, "--cluster-init", "n1=" .. address }
  require("lunode.test.wait").till(function() return node:stderr():find "applied\n" end, 60, "the write")
  return node, dir
end

it("lunode dump prints the commands and the state of a table machine as values, also from a backup", function()
  local node, dir = start_scores()
  assert.matches('Z: { name = "ada", points = 7 }\n', succeed("dump", "--log", dir))
  node:kill "TERM"
  node:wait(60)
  succeed("backup", dir, dir .. ".copy")
  for _, source in ipairs { dir, dir .. ".copy" } do
    assert.matches("\nstate { scores = { ada = 7 } }\n", succeed("dump", source))
  end
end)

it("lunode dump prints the commands that follow the state in the backup of a crashed table machine", function()
  local node, dir = start_scores()
  node:kill "KILL"
  node:wait(60)
  succeed("backup", dir, dir .. ".copy")
  assert.matches('\nentry %d+ [^\n]*Z: { name = "ada", points = 7 }\n$', succeed("dump", dir .. ".copy"))
end)
