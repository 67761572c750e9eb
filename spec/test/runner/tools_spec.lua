-- A new service's specs under the stock `busted` command, and under `lunode test --coverage`.

local bytecode = require "lunode.test.runner.bytecode"
local kit = require "spec.test.kit"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local ECHO = assert(tmp.read "docs/testing.md"):match "```lua\n(%-%- echo_spec.lua\n.-)```"

describe("the busted command", function()
  local dir, paths
  before_each(function()
    local parent = tmp.dir()
    assert.equal(0, (lunode.run { "new", "service", "shop", cwd = parent }))
    dir, paths = parent .. "/shop", {}
  end)

  local function busted(...)
    local _, libraries = process.run { "ldd", lunode.bin }
    local env = {
      PATH = lunode.bin:match "^(.*)/" .. ":" .. os.getenv "PATH", LUNODE_FULL = false,
      LUA_PATH_5_4 = paths.lua, LUA_CPATH_5_4 = paths.c,
      -- A stock Lua can load the modules of a debug build only after the sanitizer's library.
      LD_PRELOAD = libraries:match "libasan[^ ]* => (/%S+)" or false, ASAN_OPTIONS = "detect_leaks=0",
    }
    local code, out, err = process.run { cwd = dir, seconds = 120, env = env, "busted", ... }
    return code, out .. err
  end

  it("runs a new service's spec, the guide's first one, and describe_both", function()
    local spec, count = tmp.read(dir .. "/shop_spec.lua"):gsub('sim_it%(%b"",', "%0 { seeds = 1 },")
    assert.equal(1, count)
    tmp.write(dir .. "/shop_spec.lua", spec)
    tmp.write(dir .. "/echo_spec.lua", ECHO)
    tmp.write(dir .. "/hello.lua", 'print "hello"')
    tmp.write(dir .. "/worlds_spec.lua", [[
      describe_both("a node", function(world)
        it("prints", function()
          local node = world:node("a", "hello.lua")
          world:till(function() return node:output() == "hello\n" end)
        end)
      end)
      sim_it("loads the simulator again", { seeds = 1 }, function(world)
        require("lunode.service").simulate(world, "shop.lua", 1)
        world:run(1)
      end)]])
    local code, out = busted()
    assert.equal(0, code, out)
    kit.has("5 successes / 0 failures / 0 errors", out)
  end)

  it("takes further modules with -m, and a further helper", function()
    assert(require("lunode.util.fs").make_directories(dir .. "/lib"))
    tmp.write(dir .. "/lib/prices.lua", "return 7")
    tmp.write(dir .. "/helper.lua", 'HELPED = require("lunode.json").encode(8)')
    tmp.write(dir .. "/one_spec.lua", [[sim_it("runs", { seeds = 1 }, function()
      assert.same({ 7, "8" }, { (require "prices"), HELPED })
    end)]])
    local code, out = busted("-m", "lib/?.lua", "--helper", "helper.lua", "one_spec.lua")
    assert.equal(0, code, out)
    kit.has("1 success / 0 failures / 0 errors", out)
  end)

  -- Debian has no luacov. This one has its hook and its data, and prints the counts of one file.
  local LUACOV = [[
    local runner = { initialized = true, data = {}, configuration = { exclude = {} } }
    runner.file_included = function(path) return path:find "shop" end
    local create = coroutine.create
    local function count(_, line)
      local name = debug.getinfo(2, "S").source:sub(2)
      if name:find "shop" then
        runner.data[name] = runner.data[name] or { max = 0, max_hits = 0 }
        runner.data[name][line] = (runner.data[name][line] or 0) + 1
      end
    end
    function coroutine.create(fn)
      local thread = create(fn)
      debug.sethook(thread, count, "l")
      return thread
    end
    return setmetatable(runner, { __call = function() end, __gc = function()
      local stats = runner.data["app/shop.lua"]
      print("counts", stats[2], stats[4], stats[6], stats.max, runner.data["shop.lua"])
    end })]]

  it("gives luacov the lines of a service's script", function()
    assert(require("lunode.util.fs").make_directories(dir .. "/app"))
    os.remove(dir .. "/shop.lua")
    assert(require("lunode.util.fs").make_directories(dir .. "/luacov"))
    tmp.write(dir .. "/luacov/runner.lua", LUACOV)
    tmp.write(dir .. "/app/shop.lua", [[return require("lunode.service").define { name = "s", read = { get = function()
      return 1
    end, unused = function()
      return 2
    end }, serve = function(self)
      self:call "get"
    end }]])
    tmp.write(dir .. "/one_spec.lua", [[sim_it("runs", { seeds = 1 }, function(world)
      require("lunode.service").simulate(world, "app/shop.lua", 1)
      world:run(1)
    end)]])
    local code, out = busted("-c", "one_spec.lua")
    assert.equal(0, code, out)
    assert.matches("counts\t1\tnil\t%d\t7\tnil", out)
  end)

  it("needs only the guide's .busted if the modules are on Lua's path", function()
    local prefix = lunode.bin:match "^(.*)/bin/"
    paths.lua = ("%s/share/lua/5.4/?.lua;%s/share/lua/5.4/?/init.lua;;"):format(prefix, prefix)
    paths.c = prefix .. "/lib/lua/5.4/?.so;;"
    tmp.write(dir .. "/.busted", tmp.read("docs/testing.md"):match "return { _all[^\n]*")
    tmp.write(dir .. "/one_spec.lua", 'sim_it("runs", { seeds = 1 }, function(world) world:run(1) end)')
    local code, out = busted "one_spec.lua"
    assert.equal(0, code, out)
    kit.has("1 success / 0 failures / 0 errors", out)
  end)

  it("fails for a failing seed, a handle left open, and an error in a callback", function()
    tmp.write(dir .. "/bad_spec.lua", [[
      local loop, task = require "lunode.loop", require "lunode.task"
      sim_it("seeds", function(world) assert.not_equal(3, world.seed) end)
      it("leaks", function() loop.timer(100, print) end)
      it("raises", function() loop.defer(function() error "lost" end) task.sleep(0) task.yield() end)]])
    local code, out = busted "bad_spec.lua"
    assert.not_equal(0, code, out)
    kit.has("lunode test --seed 3 --filter '^seeds$' bad_spec.lua", out)
    kit.has("the test left this active", out)
    kit.has("an error in a callback", out)
    kit.has("0 successes / 1 failure / 2 errors", out)
    out = select(2, busted("-o", "junit", "bad_spec.lua"))
    assert.not_matches("<testcase[^>]*/>", out) -- a test that has passed
    kit.has("classname='bad_spec.lua:2'", out)
  end)
end)

describe("lunode test --coverage", function()
  kit.prepare()

  local SERVICE = [[
local service = require "lunode.service"
return service.define { name = "s", write = {
  sign = function(_, number)
    if number < 0 then
      return "negative"
    end
    return "positive"
  end,
} }
]]
  local SPEC = [[
sim_it("signs", { seeds = 1 }, function(world)
  local addresses, got = require("lunode.service").simulate(world, "%s/s.lua", 1), nil
  world:node("plain", "plain.lua")
  world:node("client", function()
    require("lunode.task").spawn(function()
      got = require("lunode.service").connect(addresses):sign(%d)
    end)
  end)
  assert(world:run_until(function() return got end))
end)]]

  it("counts lines of simulated nodes and of handlers, by file, over all spec files", function()
    assert(os.execute(("cd %s && mkdir a b"):format(tmp.quote(kit.dir))))
    tmp.write(kit.dir .. "/a/s.lua", SERVICE)
    tmp.write(kit.dir .. "/b/s.lua", SERVICE .. "-- another file of the same name\n")
    tmp.write(kit.dir .. "/plain.lua", "local function unused()\n  print(1)\nend\nprint(unused ~= nil)\n")
    local out = kit.passes({ x = SPEC:format("a", 1), y = SPEC:format("a", 2), z = SPEC:format("b", -1) },
      "3 passed, 0 failed\n", { "--coverage=out.info" })
    local records = {}
    for path, record in tmp.read(kit.dir .. "/out.info"):gmatch "SF:([^\n]+)\n(.-)end_of_record\n" do
      records[path] = record
      assert.is_nil(path:find "lunode")
    end
    kit.has("DA:4,2\nDA:5,0\nDA:7,2\n", records["a/s.lua"])
    kit.has("DA:4,1\nDA:5,1\nDA:7,0\n", records["b/s.lua"])
    assert.equal("DA:2,0\nDA:3,3\nDA:4,3\nLF:3\nLH:2\n", records["plain.lua"])
    kit.has("  66%      2 of     3 lines  plain.lua", out)
  end)

  it("fails if it cannot write the report", function()
    kit.fails('it("a", function() end)', "--coverage: no/such.info", "1 passed", { "--coverage=no/such.info" })
  end)

  it("finds the lines of long functions and of distant lines", function()
    local text = "local a = 1.5" .. ("\n"):rep(300) .. ('a = "%s"\n'):format(("x"):rep(200)):rep(200)
      .. "return print(a,\n-a)"
    local expected = { 1 }
    for line = 301, 502 do
      expected[#expected + 1] = line
    end
    assert.same(expected, bytecode.lines(assert(load(text))))
  end)
end)
