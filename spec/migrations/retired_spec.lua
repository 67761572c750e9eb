-- Which code may use the removed names: real members that the last release has run, of each kind that has a script.

local data = require "spec.support.data"
local deploys = require "spec.guarantees.deploys"
local kinds = require "spec.guarantees.kinds"
local operator = require "spec.guarantees.operator"
local real = require "spec.guarantees.real"
local releases = require "spec.support.releases"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local OLD = releases.build "828fdf7e"

-- The label says what a handler learns. The last release lacks the module.
local LABEL = [[
local has_module, retired = pcall(require, "lunode.migrations.retired")
local function label() return has_module and (retired.is_earlier() and "earlier" or "new") or "old binary" end
]]
local RETIRED = 'if has_module then retired.check("service.define: figures", 1) end\n'
local KV = 'require("lunode.kv").command("LABEL", { arity = 1, flags = { "readonly" }, run = label })'
local STEP = "figures was removed; rename it to `metrics`"

local function script_of(kind, head)
  local body = kind.family == "kv" and KV
    or kind.script:gsub("read = {", "%0 label = label,"):gsub("self:serve", "methods.label = label %0")
  return LABEL .. head .. body
end

local function restart(cluster, member)
  cluster:stop(member, "KILL")
  member.bin = nil
  cluster:start(member)
end

local function restart_all(cluster)
  for _, member in ipairs(cluster) do
    restart(cluster, member)
    cluster:check(member)
  end
end

local function scenario(name, title, fn, first_head)
  for _, kind in ipairs(kinds) do
    if kind.name == name then
      it(("%s: %s"):format(title, name), function()
        if not OLD then
          return pending "this checkout has no such history"
        end
        real.new(kind):run(function(cluster)
          cluster.script = script_of(kind, first_head or RETIRED)
          cluster.words = kind.family == "kv" and { "--load", "map.lua" } or {}
          cluster.words[#cluster.words + 1] = cluster.init and "--cluster-secret=" .. ("s"):rep(32)
          for _, member in ipairs(cluster) do
            member.bin = require("lunode.util.fs").absolute(OLD)
          end
          cluster:launch()
          fn(cluster, function(head)
            tmp.write(cluster.dir .. "/map.lua", script_of(kind, head))
          end)
        end)
      end)
    end
  end
end

describe("a removed name", function()
  it("is an error with the upgrade step in a plain script", function()
    local _, err = pcall(function()
      service.define { name = "s", figures = print }
    end)
    assert.matches("retired_spec.lua:%d+: service.define: " .. STEP, err)
  end)

  -- The last release has run earlier.lua there. map.lua was deployed after the upgrade, and then run as a plain file.
  it("is decided by the three records of edition 1 in a sample", function()
    local cluster = real.new { family = "service", size = 1 }
    data.sh("cd %s && tar -xzf $OLDPWD/spec/formats/edition-1.tar.gz && mv data n1", cluster.dir)
    assert.matches("edition 1 has accepted the code", operator.succeed(cluster, "dump", "n1"))
    cluster:run(function()
      cluster:create()
      deploys.await_label(cluster, "new")
      deploys.deploy(cluster, 0, "--rollback")
      deploys.await_label(cluster, "new")
      data.sh("cd %s && cp earlier.lua map.lua", cluster.dir)
      deploys.deploy(cluster, 0, "--plain-files")
      deploys.await_label(cluster, "earlier")
    end)
  end)

  scenario("service", "includes key sets over plain HTTP", function(cluster, write)
    local head = 'require("lunode.jwt").key_set "http://provider.invalid/keys"\n'
    write(head)
    cluster:stop(cluster[1])
    cluster:start(cluster[1])
    deploys.await_label(cluster, "old binary")
    restart_all(cluster)
    deploys.await_label(cluster, "earlier")
    write(head .. "-- edited\n")
    local code, out = cluster:lunode("reload", "n1")
    assert.matches("^1 .*allow_http = true", code .. " " .. out)
  end)

  for _, name in ipairs(tier.sample({ "kv", "service", "own store" }, "service")) do
    scenario(name, "works in the files of an upgraded member, until they are edited", function(cluster, write)
      for _ = 1, 2 do
        restart_all(cluster)
        deploys.await_label(cluster, "earlier")
      end
      write(RETIRED .. "-- edited\n")
      local code, out = cluster:lunode("reload", "n1")
      assert.matches("^1 .*" .. STEP, code .. " " .. out)
      deploys.await_label(cluster, "earlier")
      write ""
      operator.succeed(cluster, "reload", "n1")
      deploys.await_label(cluster, "new")
      restart_all(cluster)
      deploys.await_label(cluster, "new")

      write(RETIRED)
      cluster[1].dir = cluster.dir .. "/empty"
      restart(cluster, cluster[1])
      assert.equal(1, cluster:exit_code(cluster[1]))
      assert.matches(STEP, cluster[1].process:stderr())
    end)
  end

  for _, name in ipairs(tier.sample({ "kv cluster", "service cluster", "store machine" }, "kv cluster")) do
    scenario(name, "works in a stored release, also on a new member and after a rollback", function(cluster, write)
      local words = deploys.words_of(cluster, "map.lua")
      assert.equal(0, (require("lunode.test.process").run { cwd = cluster.dir, cluster[1].bin, table.unpack(words) }))
      write ""
      restart_all(cluster)
      operator.join(cluster)
      deploys.await_label(cluster, "earlier")
      write(RETIRED)
      assert.matches(STEP, deploys.deploy(cluster, 1, "map.lua"))
      deploys.await_label(cluster, "earlier")
      write ""
      deploys.deploy(cluster, 0, "map.lua")
      restart(cluster, cluster[1])
      deploys.await_label(cluster, "new")
      deploys.deploy(cluster, 0, "--rollback")
      deploys.await_label(cluster, "earlier")
    end)
  end

  scenario("service cluster", "works in the code of a log, whatever a member's files have", function(cluster, write)
    restart(cluster, cluster[1])
    write ""
    local joined = operator.join(cluster)
    deploys.await_label(cluster, "earlier", cluster[1], joined)
    operator.admin(cluster, joined, "transfer", joined.id)
    restart_all(cluster)
    deploys.await_label(cluster, "new")
  end)

  scenario("service", "is like ignored input, which earlier code may still give", function(cluster, write)
    local head = 'require("lunode.crypto").sha256("head", "body")\n'
    write(head)
    restart_all(cluster)
    deploys.await_label(cluster, "earlier")
    assert.matches("warn .*crypto.sha256: an extra argument", cluster:log(cluster[1]))
    write(head .. "-- edited\n")
    local code, out = cluster:lunode("reload", "n1")
    assert.matches("^1 .*crypto.sha256: an extra argument", code .. " " .. out)
  end)

  scenario("service", "works in a script that only turns out to be a node", function(cluster)
    tmp.write(cluster.dir .. "/app.lua", (cluster.script:gsub("read = {", "spread = false, %0")))
    tmp.write(cluster.dir .. "/map.lua", 'return require "app"')
    for _ = 1, 2 do
      restart_all(cluster)
      deploys.await_label(cluster, "earlier")
    end
  end)
end)

describe("the old defaults", function()
  -- The label shows the defaults of the top level, and then those of a handler.
  local DEFAULTS = [[
local jwt, secret = require "lunode.jwt", ("s"):rep(32)
local function defaults()
  local db <close> = assert(require("lunode.store").open(nil, { engine = "memory" }))
  local has_begin = pcall(db.begin, db)
  local is_accepted = jwt.verify(jwt.sign({}, secret), secret, { now = 0 }) ~= nil
  local has_base = require("lunode.http").client("http://127.0.0.1:1/v1").base == "/v1"
  return (has_begin ~= is_accepted or has_begin == has_base) and "mixed" or has_begin and "old" or "safe"
end
require("lunode.openresty").install()
local has_floats = math.type(require("cjson").decode "7") == "float"
local at_top = (defaults() == "old") == has_floats and defaults() or "mixed"
label = function() return at_top .. " " .. defaults() end
]]

  -- The switch to the file is refused, so the member runs the code in its log.
  local function restart_from_log(cluster)
    local script = script_of(cluster.kind, ""):gsub("read = {", "version = 9, migrate = error, %0")
    tmp.write(cluster.dir .. "/map.lua", script)
    restart(cluster, cluster[1])
  end

  for _, name in ipairs { "kv", "own store" } do
    scenario(name, "are not those of an upgraded member's files", function(cluster)
      restart_all(cluster)
      deploys.await_label(cluster, "safe safe")
    end, DEFAULTS .. RETIRED)
  end

  scenario("snapshot machine", "do not return with a rollback to an upgraded member's files", function(cluster, write)
    restart_all(cluster)
    write ""
    deploys.deploy(cluster, 0, "map.lua")
    deploys.deploy(cluster, 0, "--rollback")
    deploys.await_label(cluster, "safe safe")
  end, DEFAULTS .. RETIRED)

  scenario("service", "are those of the code that the last release has logged", function(cluster, write)
    restart_all(cluster)
    deploys.await_label(cluster, "safe old")
    restart_from_log(cluster)
    deploys.await_label(cluster, "old old")
    write(DEFAULTS .. "-- edited\n")
    restart_all(cluster)
    deploys.await_label(cluster, "safe safe")
  end, DEFAULTS)

  scenario("service", "are not those of a script that arrives with the new binary", function(cluster, write)
    write(DEFAULTS .. RETIRED)
    for _ = 1, 2 do
      restart_all(cluster)
      deploys.await_label(cluster, "safe safe")
    end
    restart_from_log(cluster)
    deploys.await_label(cluster, "safe safe")
  end)

  scenario("service", "are not those of new code that is loaded from the log", function(cluster, write)
    restart_all(cluster)
    write(DEFAULTS)
    operator.succeed(cluster, "reload", "n1")
    restart_from_log(cluster)
    deploys.await_label(cluster, "safe safe")
  end, "")
end)

describe("the apply of a custom machine", function()
  -- The key "outcome" shows what the member's own `apply` was allowed to do.
  local OUTCOME = [[
local jwt, secret = require "lunode.jwt", ("s"):rep(32)
local function outcome()
  local token = jwt.sign({}, secret)
  local is_ignored = pcall(function() require("lunode.crypto").sha256("head", "body") end)
  return ("%s %s"):format(jwt.verify(token, secret, { now = 0 }) ~= nil, is_ignored)
end
]]

  local function write(cluster, comment)
    local script = cluster.kind.script:gsub("touch = function%(%)", '%0 rows:put("outcome", outcome())')
    tmp.write(cluster.dir .. "/map.lua", OUTCOME .. script .. comment)
  end

  local function all_have(cluster, expected)
    for _, member in ipairs(cluster) do
      assert.equal(expected, cluster:till("a read", function() return cluster:call(member, "get", "outcome") end))
    end
  end

  local function touch(cluster)
    cluster:till("a write", function() return cluster:call(cluster[1], "touch") end)
  end

  scenario("snapshot machine", "warns upgraded files that read a setting of their next edit", function(cluster)
    tmp.write(cluster.dir .. "/map.lua", (cluster.kind.script:gsub("touch = function%(%)", "%0 pairs(self.settings)")))
    restart_all(cluster)
    touch(cluster)
    cluster:till("the warning", function() return cluster:log(cluster[1]):find "`apply` reads a setting" end)
  end)

  for _, name in ipairs(tier.sample({ "snapshot machine", "store machine" }, "snapshot machine")) do
    scenario(name, "has one outcome on upgraded, new and edited members, and is strict in a release", function(cluster)
      write(cluster, "")
      restart_all(cluster)
      touch(cluster)
      operator.join(cluster)
      all_have(cluster, "false true")
      write(cluster, "\n-- edited\n")
      restart(cluster, cluster[1])
      cluster:check(cluster[1])
      all_have(cluster, "false true")
      deploys.deploy(cluster, 0, "map.lua")
      touch(cluster)
      all_have(cluster, "false false")
    end)

    scenario(name, "keeps accepting a token without exp if it is deployed before the upgrade", function(cluster)
      write(cluster, "")
      local words = deploys.words_of(cluster, "map.lua")
      assert.equal(0, (require("lunode.test.process").run { cwd = cluster.dir, cluster[1].bin, table.unpack(words) }))
      touch(cluster)
      restart_all(cluster)
      all_have(cluster, "true true")
      touch(cluster)
      operator.join(cluster)
      all_have(cluster, "true true")
    end)
  end
end)

describe("a stored release of a sharded service that does not set `tags`", function()
  scenario("service", "keeps the rows of a key with braces through deploys and rollbacks", function(cluster)
    local function write(fields)
      local keys = "sharded = true, keys = { put = 1, delete = 1, append = 1, get = 1, touch = 1 }, "
      tmp.write(cluster.dir .. "/map.lua", (cluster.script:gsub('name = "map",', "%0 " .. keys .. fields)))
    end
    write ""
    local words = deploys.words_of(cluster, "map.lua")
    assert.equal(0, (require("lunode.test.process").run { cwd = cluster.dir, cluster[1].bin, table.unpack(words) }))
    assert(cluster:call(cluster[1], "put", "a{b}c", "earlier"))
    restart(cluster, cluster[1])
    cluster:till("the row", function() return cluster:call(cluster[1], "get", "a{b}c") == "earlier" end)
    write "tags = false,"
    assert.matches("has braces.*raise `version`", deploys.deploy(cluster, 1, "--dry-run", "map.lua"))
    assert.matches("has braces.*raise `version`", deploys.deploy(cluster, 1, "map.lua"))
    write "tags = true,"
    deploys.deploy(cluster, 0, "map.lua")
    deploys.deploy(cluster, 0, "--rollback")
    assert.equal("earlier", cluster:call(cluster[1], "get", "a{b}c"))

    write "tags = false, version = 2,"
    assert.matches("stay with the key `b`", deploys.deploy(cluster, 0, "map.lua"))
    assert(cluster:call(cluster[1], "put", "a{b}c", "new"))
    deploys.deploy(cluster, 1, "--rollback")
    assert.equal("new", cluster:call(cluster[1], "get", "a{b}c"))
    write "tags = true, version = 3,"
    deploys.deploy(cluster, 0, "map.lua")
    assert.equal("earlier", cluster:call(cluster[1], "get", "a{b}c"))
  end, "")
end)

describe("a store that is opened without options", function()
  local SAVEPOINTS = [[
    do
      local db <close> = assert(require("lunode.store").open(nil, { engine = "memory" }))
      db:begin() db:put("a", "undone") db:rollback() db:put("b", "kept")
      assert(db:commit(true) and db:count "" == 1)
    end
  ]]

  for _, name in ipairs(tier.sample({ "service cluster", "store machine" }, "store machine")) do
    scenario(name, "has begin and rollback only in a stored release", function(cluster, write)
      local words = deploys.words_of(cluster, "map.lua")
      assert.equal(0, (require("lunode.test.process").run { cwd = cluster.dir, cluster[1].bin, table.unpack(words) }))
      write ""
      restart_all(cluster)
      deploys.await_label(cluster, "earlier")
      write(SAVEPOINTS .. "-- edited\n")
      assert.matches("use store:transaction", deploys.deploy(cluster, 1, "map.lua"))
    end, SAVEPOINTS)
  end

  -- Each call of `label` writes without a commit, and returns what the call before it has written.
  local KEPT = [[
    label = function()
      _G.side = _G.side or assert(require("lunode.store").open "side")
      local before = side:get "note" or "nothing"
      side:put("note", retired.is_earlier() and "earlier" or "new")
      return before
    end
  ]]

  for _, name in ipairs { "kv", "own store" } do
    scenario(name, "is durable once new code writes to the handle of a stored release", function(cluster, write)
      local function call()
        return cluster:till("a call", function() return cluster:call(cluster[1], "label") end)
      end
      local words = deploys.words_of(cluster, "map.lua")
      assert.equal(0, (require("lunode.test.process").run { cwd = cluster.dir, cluster[1].bin, table.unpack(words) }))
      restart(cluster, cluster[1])
      assert.same({ "nothing", "earlier" }, { call(), call() })
      cluster:stop(cluster[1])
      assert.matches("map.lua:%d+: a store was left open", cluster:log(cluster[1]))
      cluster:start(cluster[1])
      assert.equal("nothing", call())

      write(KEPT .. "-- edited\n")
      deploys.deploy(cluster, 0, "map.lua")
      assert.equal("earlier", call())
      restart(cluster, cluster[1])
      assert.equal("new", call())
    end, KEPT)
  end
end)

describe("the error for a retired option of a pool", function()
  it("names the caller's line", function()
    local script = assert(load('require("lunode.workers").start("jobs", { let_finish = true })', "=main.lua"))
    local _, err = pcall(script)
    assert.matches("^main.lua:1: workers.start: let_finish was removed", err)
  end)
end)

describe("a retired option of a command", function()
  it("is refused with its upgrade step", function()
    local lunode = require "spec.support.lunode"
    for command, option in pairs { kv = "--drain-streams", deploy = "--no-hold" } do
      local code, _, err = lunode.run { command, option, cwd = tmp.dir() }
      assert.equal(2, code)
      assert.matches(option .. " is gone; remove it", err, 1, true)
    end
  end)
end)
