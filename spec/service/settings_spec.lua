-- A service's settings, files and modules: the same in `run`, `simulate` and `check`, and read again by a reload.
local http = require "lunode.http"
local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SECRET = "sk_live_4242"

local SHOP = [[
local prices = require "lib.prices"
local service = require "lunode.service"
return service.define {
  name = "shop", settings = { vat = { default = 19, help = "tax rate" }, api_key = service.secret, MORE },
  write = { put = function(ctx) ctx.store:put("a", 1) end },
  read = {
    price = prices.gross,
    is_key = function(_, key) return key == service.settings.api_key end,
    setting = function(_, name) return service.settings[name] end,
    env = function(_, name) return os.getenv(name) end,
  },
  check = function() return { service.settings.vat ~= 19 and service.settings.api_key and "wrong rate" or nil } end,
}]]
local PRICES = [[
local service = require "lunode.service"
return { net = NET, gross = function() return NET + service.settings.vat end }]]

local function release(dir, net, more)
  assert.equal(0, (process.run { "mkdir", "-p", dir .. "/lib" }))
  tmp.write(dir .. "/shop.lua", (SHOP:gsub("MORE", more or "")))
  tmp.write(dir .. "/lib/prices.lua", (PRICES:gsub("NET", net)))
  return dir .. "/shop.lua"
end

describe("lunode run, with settings,", function()
  local dir, address

  before_each(function()
    dir, address = tmp.dir(), "127.0.0.1:" .. ports.free()
  end)

  local function get(path)
    local response = http.get(("http://%s/%s"):format(address, path))
    return response and response.body
  end

  local function start(script, ...)
    local node = lunode.start {
      "run", script, "--data", dir .. "/data", "--listen", "127.0.0.1:0", "--http-listen", address, ...
    }
    wait.till(function() return tonumber(get "price") end)
    return node
  end

  local function run(...)
    local code, output, errors = lunode.run { ... }
    return code .. " " .. output .. errors
  end

  it("lists them in --help, and does not start without a required one, alone or in `lunode up`", function()
    local script = release(dir, 100)
    assert.matches("%-%-vat N +tax rate %(default 19%)", run("run", script, "--help"))
    assert.matches("^[12] .*the setting api_key is missing", run("run", script, "--data", dir .. "/data"))
    assert.matches("^2 .*the setting api_key is missing", run("up", script, "--data", dir .. "/up"))
  end)

  it("refuses a reload with files that would stop a restart, also if a password file is gone", function()
    tmp.write(dir .. "/conf", "vat = 7")
    tmp.write(dir .. "/junk", "junk")
    tmp.write(dir .. "/password", "password")
    lunode.start {
      "run", release(dir, 100), "--data", dir .. "/data", "--listen", "127.0.0.1:0", "--config", dir .. "/conf",
      "--api-key", SECRET, "--requirepass-file", dir .. "/password",
    }
    wait.till(function() return run("reload", dir .. "/data"):find "^0 " end)
    for _ = 1, 2 do
      for _, text in ipairs { "aclfile = %q", "tls_clients = 'optional' tls_cert_file = %q" } do
        tmp.write(dir .. "/conf", text:format(dir .. "/junk"))
        assert.matches("^1 .*junk", run("reload", dir .. "/data"))
      end
      os.remove(dir .. "/password")
    end
    tmp.write(dir .. "/conf", "vat = 8")
    assert.matches("^0 ", run("reload", dir .. "/data"))
  end)

  it("is advised by `lunode check` to rebuild an index that lacks a record", function()
    tmp.write(dir .. "/s.lua", [[return require("lunode.service").define { name = "s",
      tables = { t = { fields = { a = "string" }, index = { "a" } } }, read = { price = function() return 1 end } }]])
    local node = start(dir .. "/s.lua")
    node:kill "TERM"
    node:wait()
    local store = assert(require("lunode.store").open(dir .. "/data/data-0", { for_node = true }))
    store:put("dt/1", require("lunode.msgpack").encode { a = "x" })
    store:advance(store:applied() + 1)
    assert(store:commit(true))
    store:close()
    assert(os.rename(dir .. "/data/log", dir .. "/log")) -- the store is now ahead of it
    assert(os.remove(dir .. "/data/METADATA")) -- with this file, a missing log is damage too
    assert.matches("^1 .*lacks the record.*to rebuild it", run("check", dir .. "/data"))
  end)

  it("deploys by a symbolic link, reads the settings again, and changes nothing if one is missing", function()
    local function deploy(name)
      assert.equal(0, (process.run { "ln", "-sfn", name, dir .. "/current" }))
      return run("reload", dir .. "/data")
    end
    release(dir .. "/one", 100)
    release(dir .. "/two", 200, "region = { type = 'string' }")
    deploy "one"
    tmp.write(dir .. "/key", SECRET .. "\n")
    tmp.write(dir .. "/conf", "vat = 7")
    local node = start(dir .. "/current/shop.lua", "--config", dir .. "/conf", "--api-key-file", dir .. "/key")
    assert.same({ "107", "true" }, { get "price", get("is_key/" .. SECRET) })

    tmp.write(dir .. "/key", "rotated")
    assert.matches("^0 ", deploy "one")
    assert.equal("true", get "is_key/rotated")

    assert.matches("^1 .*the old code stays: the setting region is missing", deploy "two")
    assert.equal("107", get "price")

    tmp.write(dir .. "/conf", "vat = 8\nregion = 'eu'")
    node:kill "HUP"
    wait.till(function() return get "price" == "208" end)
    assert.equal('"eu"', get "setting/region")
    assert.matches("^0 200", run("attach", dir .. "/data", "-e", 'require("lib.prices").net'))
    assert.matches('^0 8, "%(redacted%)"', run("attach", dir .. "/data", "-e",
      'require("lunode.service").settings.vat, require("lunode.service").settings.api_key'))
    assert.not_matches("requires a restart", node:stderr())

    os.remove(dir .. "/two/lib/prices.lua")
    assert.matches("^1 .*shop.lua:1: module 'lib.prices' not found beside the script[^\\]*$", deploy "two")
  end)

  it("refuses one with the name of a built-in option, at the start and at a reload", function()
    start(release(dir, 100), "--api-key", SECRET, "--cache", "16mb")
    for _, name in ipairs { "cache", "data", "id" } do
      local script = release(dir, 100, name .. " = 1")
      local message = ("the setting %s conflicts with lunode's option --%s; rename it"):format(name, name)
      assert.matches("2 lunode: " .. message, run("run", script, "--api-key", SECRET), 1, true)
      assert.matches("1 lunode: the old code stays: " .. message, run("reload", dir .. "/data"), 1, true)
    end
  end)

  it("refuses a reload with a config file that would stop a restart, also if the script has no settings", function()
    local conf = tmp.write(dir .. "/conf", "--")
    start(kit.script "read = { price = function() return 1 end }", "--config", conf)
    for text, message in pairs {
      ["vat = 7"] = "unknown key vat", ["tls_clients = 'yes'"] = "needs a certificate",
      ["aclfile = 'absent'"] = "absent", ["requirepass_file = 'absent'"] = "absent",
    } do
      tmp.write(conf, text)
      assert.matches("^1 .*the old code stays: .*" .. message, run("reload", dir .. "/data"))
    end
    tmp.write(conf, "log_level = 'warn'")
    assert.matches("^0 ", run("reload", dir .. "/data"))
  end)

  it("does not warn of a missing password at a reload if the password is in a file", function()
    local node = lunode.start {
      "run", release(dir, 100), "--data", dir .. "/data", "--listen", "127.0.0.1:0", "--api-key", SECRET,
      "--config", tmp.write(dir .. "/conf", "vat = 7"), "--aclfile", tmp.write(dir .. "/users", "user clerk on >word"),
      "--requirepass-file", tmp.write(dir .. "/password", "password"),
    }
    wait.till(function() return run("reload", dir .. "/data"):find "^0 " end)
    node:kill "TERM"
    node:wait()
    assert.not_matches("without a password", node:stderr())
  end)

  it("reloads although a file that it has read at the start is gone", function()
    local users = tmp.write(dir .. "/users", "user default on nopass +@all ~*")
    start(release(dir, 100), "--config", tmp.write(dir .. "/conf", "api_key = 'abcd'"), "--aclfile", users)
    os.remove(users)
    assert.matches("^0 ", run("reload", dir .. "/data"))
  end)

  it("does not quote a config file that has a secret and an error", function()
    local script, conf = release(dir, 100), dir .. "/conf"
    tmp.write(conf, "api_key = 'abcd'")
    local node = start(script, "--config", conf)
    for _, value in ipairs { SECRET, '"' .. SECRET } do
      tmp.write(conf, "vat = 7\napi_key = " .. value .. "\n")
      for _, words in ipairs {
        { "run", script, "--config", conf }, { "up", script, "--data", dir .. "/up", "--", "--config", conf },
        { "reload", dir .. "/data" },
      } do
        local output = run(table.unpack(words))
        assert.matches("^1 .*conf:2: .*api_key", output)
        assert.not_matches(SECRET, output)
      end
    end
    local before = #node:stderr()
    node:kill "HUP"
    wait.till(function() return node:stderr():find("conf:2", before) end)
    node:kill "TERM"
    node:wait(30)
    assert.not_matches(SECRET, node:stderr())
  end)

  it("is checked with its settings, and not called damaged without them", function()
    local node = start(release(dir, 100), "--api-key", SECRET)
    assert.equal(200, assert(http.request("POST", "http://" .. address .. "/put")).status)
    node:kill "TERM"
    assert.equal(0, node:wait(30))
    assert.matches("^0 .*not checked: the service's own check, because the setting api_key is missing",
      run("check", dir .. "/data"))
    tmp.write(dir .. "/conf", "vat = 7\napi_key = 'abcd'")
    assert.matches("^1 .*wrong rate", run("check", "--config", dir .. "/conf", dir .. "/data"))
  end)
end)

describe("service.simulate", function()
  sim_it("takes settings, an environment, files, users and HTTP", { seeds = 1 }, function(world)
    local given = { vat = 5 }
    service.simulate(world, release(tmp.dir(), 100), 3, {
      settings = given, env = { LUNODE_API_KEY_FILE = "key", HOME = "/root" }, files = { key = SECRET }, http = true,
      users = "user default on nopass +@all ~* -put",
    })
    local seen = {}
    world:node("client", function()
      local web, task = require "lunode.http", require "lunode.task"
      task.spawn(function()
        task.sleep(3)
        for _, path in ipairs { "price", "is_key/" .. SECRET, "env/HOME" } do
          seen[#seen + 1] = assert(web.get("http://n2:8000/" .. path)).body
        end
        seen[#seen + 1] = assert(web.request("POST", "http://n2:8000/put")).status
        given.vat = 6
        task.sleep(2)
        seen[#seen + 1] = assert(web.get "http://n2:8000/price").body
      end)
    end)
    assert(world:run_until(function() return seen[4] end, 30))
    world:get("n2"):signal "HUP"
    assert(world:run_until(function() return seen[5] end, 30))
    assert.same({ "105", "true", '"/root"', 403, "106" }, seen)
  end)
end)
