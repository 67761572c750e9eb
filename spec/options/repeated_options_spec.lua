-- Options that are given several times, as redis-server takes them.
local lunode = require "spec.support.lunode"
local parser = require "lunode.options.parser"
local tmp = require "lunode.test.tmp"

describe("lunode kv", function()
  it("applies each --rename-command, and the last one for the same command", function()
    local client = lunode.kv { "--rename-command", "FLUSHALL=,ECHO=one", "--rename-command", "KEYS=,ECHO=two" }:client()
    for _, name in ipairs { "FLUSHALL", "KEYS", "ECHO", "ONE" } do
      assert.matches("unknown command", client:call(name).err)
    end
    assert.equal("x", client:call("TWO", "x"))
  end)

  it("runs each file of each --load once, in order", function()
    local function file(name)
      return tmp.write(tmp.dir() .. "/command.lua", ([[
        local position = (package.loaded.count or 0) + 1
        package.loaded.count = position
        require("lunode.kv").command(%q, { arity = 1, run = function() return position end })]]):format(name))
    end
    local a, b, c = file "A", file "B", file "C"
    local client = lunode.kv { "--load", a .. "," .. b, "--load", b .. "," .. c }:client()
    assert.same({ 1, 2, 3 }, { client:call "A", client:call "B", (client:call "C") })
  end)

  it("logs that it drops a value", function()
    local node = lunode.kv { "--maxclients", "7771", "--maxclients", "72" }
    assert.same({ "maxclients", "72" }, node:client():call("CONFIG", "GET", "maxclients"))
    assert.matches("warn --maxclients is given more than once, and only the last value is used\n",
      node.process:stderr(), 1, true)
  end)
end)

describe("a subcommand", function()
  it("reports that it drops a value", function()
    local script = tmp.write(tmp.dir() .. "/empty.lua", "")
    local code, _, err = lunode.run { "run", "--log-format", "json", "--log-format", "text", script }
    assert.same({ 0, "--log-format" }, { code, err:match "(%S+) is given more than once" })
    assert.same({ 0, "", "" }, { lunode.run { "run", "--log-format", "text", "--log-format", "text", script } })
  end)
end)

-- The option table with which a kind of node would start.
local function options_of(kind)
  local process, file = require "lunode.runtime.process", tmp.dir() .. "/node.lua"
  local main = process.main
  process.main = function(started) return started.options end
  finally(function() process.main = main end)
  if kind == "service" then
    local definition = require("lunode.service").define { name = "s", read = { get = print } }
    return require("lunode.cli.service").main(nil, definition, file, {})
  end
  tmp.write(file, 'return require("lunode.node").define { name = "n", start = print }')
  return kind == "kv" and require("lunode.cli.kv").options or require("lunode.cli.custom").main(file, {})
end

-- Returns a function from a config file's text and a command line to the settings, and the warnings or the error.
local function reader(list)
  local path = tmp.dir() .. "/config.lua"
  return function(config, ...)
    local warnings = {}
    local settings, err = parser.read(list, { "--config", tmp.write(path, config .. "\n--"), ... }, function() end)
    parser.report_unused(settings, function(text) warnings[#warnings + 1] = text end)
    return settings, err or table.concat(warnings, "\n")
  end
end

local SAMPLES = [[yes no 10 20 2000 3000 1mb 2mb 64mb 128mb 127.0.0.1:1 127.0.0.1:2 a=127.0.0.1:1 b=127.0.0.1:2
  http://a http://b a b 1 2 16 100000 200000 ]]

local function two_values(option)
  local found = {}
  for text in (SAMPLES .. option.accepts):gmatch "[^%s,]+" do
    found[#found + 1] = text ~= found[1] and option.parse(text) ~= nil and text or nil
  end
  return found[1], found[2]
end

for _, kind in ipairs { "kv", "service", "custom" } do
  it("each option of a node joins two values or reports the loss of one: " .. kind, function()
    local list, count = options_of(kind), 0
    local read = reader(list)
    for _, option in ipairs(list) do
      local word, key, a, b = "--" .. option.name, parser.config_key(option.name), two_values(option)
      assert(b or option.hidden, "SAMPLES needs two values for " .. word)
      local function check(settings, said)
        assert.same(option.parse(option.repeats and a .. "," .. b or b), settings[option.setting or key], word)
        assert.matches(option.repeats and "^$" or key:gsub("_", ".") .. " is given more than once", said)
      end
      if b and not option.only_first then
        count = count + 1
        check(read("", word, a, word, b))
        check(read(("%s = %q\n%s = %q"):format(key, a, key, b)))
        local settings, said = read(("return { %s = %q, %s = %q }"):format(key, a, key, b))
        if key == "rename_command" then
          assert.is_nil(settings)
          assert.matches("is in the table twice", said)
        else
          assert.same(option.parse(b), settings[option.setting or key], word)
          assert.matches("is given more than once", said)
        end
        assert.equal("", (select(2, read("", word, a, word, a))))
      end
    end
    assert.is_true(count > 20)
  end)
end

describe("a protection that is not used is reported:", function()
  it("a secret beside its file, and a local variable", function()
    local read = reader(options_of "kv")
    for _, case in ipairs {
      { "^requirepass is not used", 'requirepass_file = "f"', "--requirepass", "p" },
      { "^cluster.secret is not used", 'cluster_secret = "s"', "--cluster-secret-file", "f" },
      { "`local requirepass` is not a setting", 'local requirepass = "p" -- requirepass\nmaxclients = 50' },
      { "^$", 'local id = "a"\ndata = id', "--requirepass", "p" },
    } do
      assert.matches(case[1], (select(2, read(table.unpack(case, 2)))))
    end
  end)

  it("a list in the environment that the command line replaces", function()
    local settings = parser.read(options_of "kv", { "--rename-command", "KEYS=" }, function(name)
      return name == "LUNODE_RENAME_COMMAND" and "FLUSHALL=" or nil
    end)
    assert.error_matches(function() parser.report_unused(settings, error) end,
      "LUNODE_RENAME_COMMAND is not used.*; add FLUSHALL to it")
  end)

  it("each command that the command line enables again, without its secret name", function()
    local read = reader(options_of "kv")
    local settings, said = read('rename_command = "FLUSHALL=,CONFIG=secret,KEYS=k"', "--rename-command", "KEYS=")
    assert.same({ KEYS = "" }, settings.rename_command)
    assert.matches("whole list; add CONFIG, FLUSHALL to it, or clients can use the original name$", said)
  end)
end)

describe("a list", function()
  it("of origins is replaced, because joining would allow more than an override means to", function()
    local settings, said = reader(options_of "service")("", "--http-origins", "http://a", "--http-origins", "http://b")
    assert.same({ "http://b" }, settings.http_origins)
    assert.matches("more than once", said)
  end)

  it("is replaced where the later value is an override", function()
    local read = reader(options_of "kv")
    for _, case in ipairs {
      { "more than once", 'load = "a"\nif true then load = "b" end' },
      { "replaces the whole list", 'load = "a"', "--load", "b" },
      { "^$", 'load = "a"\nload = load and "b"' },
      { "^$", 'if false then return { load = "a" } else return { load = "b" } end' },
    } do
      local settings, said = read(table.unpack(case, 2))
      assert.same({ "b" }, settings.load)
      assert.matches(case[1], said)
    end
  end)
end)
