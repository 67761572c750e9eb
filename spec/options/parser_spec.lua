local kinds = require "lunode.options.kinds"
local options = require "lunode.options.parser"
local tmp = require "lunode.test.tmp"

local LIST = {
  { name = "listen", value = "HOST:PORT", help = "", default = "a:1", accepts = "an address", parse = options.address },
  { name = "log-level", value = "LEVEL", help = "", accepts = "low or high", parse = options.one_of { "low", "high" } },
  { name = "size", value = "N", help = "", accepts = "1 to 9", parse = options.integer(1, 9) },
  { name = "safe", value = "yes|no", help = "", accepts = "yes or no", parse = options.yes_no },
  { name = "key-file", value = "FILE", help = "", accepts = "a file", parse = options.nonempty },
  { name = "config", value = "FILE", help = "", accepts = "a file", parse = options.nonempty, only_first = true },
}

local function read(words, variables)
  return options.read(LIST, words, function(name)
    return (variables or {})[name]
  end)
end

local function write_config(text)
  return tmp.write(tmp.dir() .. "/node.lua", text)
end

describe("a setting", function()
  it("comes from the option, else the variable, else the config file, else the default", function()
    local config = write_config 'log_level = "low"\nlisten = "file:1"'
    local all = { LUNODE_CONFIG = config, LUNODE_LISTEN = "variable:1" }
    assert.same({ host = "option", port = 1 }, read({ "--listen", "option:1" }, all).listen)
    assert.same({ host = "variable", port = 1 }, read({}, all).listen)
    assert.same({ host = "file", port = 1 }, read({}, { LUNODE_CONFIG = config }).listen)
    assert.same({ host = "a", port = 1 }, read({}).listen)
    assert.equal("low", read({ "--config=" .. config }).log_level)
    assert.equal("high", read({ "--log-level=high" }, all).log_level)
    assert.is_nil(read({}).log_level)
  end)

  it("comes from a credential of systemd's, where neither option nor variable give it", function()
    local dir = tmp.dir()
    local path = tmp.write(dir .. "/key-file", "secret\n")
    tmp.write(dir .. "/size", "5") -- no file is asked for
    local settings = read({}, { CREDENTIALS_DIRECTORY = dir })
    assert.same({ path }, { settings.key_file, settings.size })
    assert.equal("other", read({}, { CREDENTIALS_DIRECTORY = dir, LUNODE_KEY_FILE = "other" }).key_file)
    assert.is_nil(read({}, { CREDENTIALS_DIRECTORY = dir .. "/none" }).key_file)
  end)

  it("counts as not given by an empty variable", function()
    assert.same({ host = "a", port = 1 }, read({}, { LUNODE_LISTEN = "" }).listen)
  end)

  it("takes its last value where an option comes twice", function()
    assert.equal(3, read({ "--size", "2", "--size=3" }).size)
  end)

  it("can be a number in the config file", function()
    assert.equal(4, read({ "--config", write_config "size = 4" }).size)
  end)

  it("can be true or false in the config file, where it is yes or no", function()
    assert.is_false(read({ "--config", write_config "safe = false" }).safe)
    assert.is_true(read({ "--config", write_config 'safe = "yes"' }).safe)
  end)
end)

describe("a wrong setting is refused with its place and what is accepted:", function()
  local function refused(message, code, words, variables)
    local settings, err, err_code = read(words, variables)
    assert.is_nil(settings)
    assert.equal(message, err)
    assert.equal(code, err_code)
  end

  it("an option", function()
    refused('--size: "10" is not acceptable; give 1 to 9', 2, { "--size", "10" })
    refused('--log-level: "" is not acceptable; give low or high', 2, { "--log-level=" })
  end)

  it("a variable", function()
    refused('LUNODE_LOG_LEVEL: "x" is not acceptable; give low or high', 2, {}, { LUNODE_LOG_LEVEL = "x" })
  end)

  it("a key of the config file, though the option would count", function()
    local path = write_config "\nsize = 0"
    refused(path .. ':2: size: "0" is not acceptable; give 1 to 9', 2, { "--config", path, "--size", "1" })
    path = write_config "size = {}"
    refused(path .. ":1: size is a table; give 1 to 9", 2, { "--config", path })
    path = write_config "size = 1.5"
    refused(path .. ":1: size is a float; give 1 to 9", 2, { "--config", path })
  end)

  it("an unknown option, with the nearest known one", function()
    refused("unknown option --lisetn; did you mean --listen?", 2, { "--lisetn", "a:1" })
    refused("unknown option --lisetn; did you mean --listen?", 2, { "--lisetn=a:1" })
    refused(
      "unknown option -x; expected one of --listen, --log-level, --size, --safe, --key-file, --config, --help",
      2,
      { "-x" }
    )
  end)

  it("an unknown key, with the nearest known one", function()
    local path = write_config 'log_levle = "low"'
    refused(path .. ":1: unknown key log_levle; did you mean log_level?", 2, { "--config", path })
    path = write_config "return { 7 }"
    refused(path .. ": unknown key 1; expected one of listen, log_level, size, safe, key_file", 2, { "--config", path })
  end)

  it("a config file that names a config file", function()
    local path = write_config 'config = "x"'
    refused(path .. ":1: unknown key config; expected one of listen, log_level, size, safe, key_file", 2,
      { "--config", path })
  end)

  it("a config file that is missing or broken, which is no wrong usage", function()
    refused("config file: /no/such: No such file or directory", 1, { "--config", "/no/such" })
    local path = write_config "size ="
    refused("config file: " .. path .. ":1: unexpected symbol near <eof>; expected lines such as: "
      .. 'listen = "127.0.0.1:7000"', 1, { "--config", path })
  end)

  it("an option without a value", function()
    refused("--size needs a value: 1 to 9", 2, { "--size" })
    refused("--size needs a value: 1 to 9", 2, { "--size", "--listen", "a:1" })
  end)

  it("a word that is no option", function()
    refused('unexpected argument "extra"', 2, { "--size", "1", "extra" })
  end)
end)

describe("an option of a shared kind", function()
  it("accepts exactly the range that its error states", function()
    for _, range in ipairs { kinds.number, kinds.seconds, kinds.milliseconds } do
      local kind = range(2, 9)
      assert.matches("from 2 to 9$", kind.accepts)
      assert.same({ [2] = 2, [3] = 9 }, { kind.parse "1", kind.parse "2", kind.parse "9", (kind.parse "10") })
    end
  end)

  it("refuses an empty name", function()
    for _, kind in ipairs { kinds.FILE, kinds.DIRECTORY, kinds.USER } do
      assert.equal("a", kind.parse "a")
      assert.is_nil((kind.parse ""))
    end
  end)

  it("takes no value if it is a flag", function()
    local list = { kinds.option("quiet", kinds.FLAG, ""), kinds.option("safe", kinds.YES_NO, "") }
    local settings = assert(options.read(list, { "--quiet", "--safe", "no" }, function() end))
    assert.same({ true, false }, { settings.quiet, settings.safe })
  end)
end)

describe("an address", function()
  it("has a host and a port", function()
    assert.same({ host = "127.0.0.1", port = 6380 }, options.address("127.0.0.1:6380"))
    assert.same({ host = "localhost", port = 0 }, options.address("localhost:0"))
    assert.same({ host = "::1", port = 65535 }, options.address("[::1]:65535"))
    assert.same({ host = "fe80::1%eth0", port = 1 }, options.address("[fe80::1%eth0]:1"))
  end)

  it("is nothing else", function()
    local huge = "a:99999999999999999999"
    for _, text in ipairs { "", ":", "a", "a:", ":1", "a:65536", "a:-1", "a:1x", "::1:1", "[::1]", huge } do
      assert.is_nil(options.address(text), text)
    end
  end)
end)

describe("a variable that looks like a misspelt one of ours", function()
  it("is told, and others are not", function()
    assert.same(
      { { name = "LUNODE_LISTN", meant = "LUNODE_LISTEN" } },
      options.misspelt(LIST, { "LUNODE_LISTN", "LUNODE_FULL", "LUNODE_SIZE", "LISTEN", "LUNODE_" })
    )
  end)
end)
