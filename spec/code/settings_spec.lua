-- The settings that a script declares, apart from any kind of node.
local logger = require "lunode.logger"
local options = require "lunode.options.parser"
local secrets = require "lunode.util.secrets"
local settings = require "lunode.code.settings"
local tmp = require "lunode.test.tmp"

local BASE = {
  { name = "config", parse = options.nonempty, only_first = true }, { name = "data", parse = options.nonempty },
}

local function error_of(_, err)
  return err
end

local function write(text)
  local path = tmp.dir() .. "/file"
  local file <close> = assert(io.open(path, "wb"))
  file:write(text)
  return path
end

local function source_of(words, env)
  return settings.source(BASE, function(list)
    return options.read(list, words, function(name)
      return (env or {})[name]
    end)
  end)
end

local function read(given, words, env)
  return source_of(words or {}, env):read(assert(settings.declare(given)))
end

describe("a script's settings", function()
  it("come from options, then the environment, then the config file, then defaults", function()
    local config = write "a = 3\nb = 3\nc = 3\nrate = 0.25\nis_on = false"
    assert.same({ a = 1, b = 2, c = 3, d = 4, rate = 0.25, is_on = false, is_off = false, verbose = true },
      read({ a = 4, b = 4, c = 4, d = 4, rate = 1.0, is_on = true, is_off = false, verbose = false },
        { "--a", "1", "--verbose", "--config", config }, { LUNODE_A = "2", LUNODE_B = "2" }))
  end)

  it("mean what was typed in a config file, or are refused with the line", function()
    local function value_of(default, text)
      local values, err = read({ a = default, b = 0 }, { "--config", write('b = 1 -- a = 5, "\n' .. text) })
      return err or values.a
    end
    for _, case in ipairs {
      { "", "a = 2024-06-20", "2024-06-20" }, { "", "a = 007 -- bond", "007" }, { "", "a = 1.10", "1.10" },
      { "", "return { b = 2, a = 555-0100, }", "555-0100" }, { "", "a = 8000 + b", "8001" }, { "", 'a = "1,2"', "1,2" },
      { 0, "a = 1024-1", 1023 }, { 0, "a = 0x10", 16 }, { 0, "a, b = 3, 4", 3 }, { 0, "b, a = 3, 4", 4 },
      { 0.5, "a = 1/4", 0.25 }, { 0, "a = 2; b = 3", 2 }, { false, "a = on", true }, { true, "a = False", false },
      { true, "a = 0", false }, { "", "a = no", "no" }, { 0.5, "a = 1-1e-05", 1 - 1e-05 },
      { 0, "a = 2 * 3 local c, d = 1, 2", 6 }, { 0, "b,\na = 3, 4", 4 }, { 0, "a, -- first\nb =\n3,\n4", 3 },
      { "", "a = 1.5", "1.5" }, { "", "return { a = 1.5 }", "1.5" }, { "", "a =\n  007\nb = 2", "007" },
      { "", "if b then a = 007 end", "007" }, { 0, "a = 0x0100-1", 255 }, { 0, "a = 010\n  + 1", 11 },
      { 0, "local t = { a = 1, 2 } a = t.a", 1 }, { 0, "a = 1\nb, b = 2, 3", 1 },
      { "", "a,b=007,3", "007" }, { "", "b, a = (1 + 2), 1.10", "1.10" }, { 0, "a = 60--1 minute", 60 },
      { "", "a = 0x10000000000000001", "0x10000000000000001" }, { 0, "a = 0xffffffffffffffff", -1 },
    } do
      assert.equal(case[3], value_of(case[1], case[2]))
    end
    for _, text in ipairs {
      "a = 10,000", "a = 0,75", "a = 2024-11-20", "a = 555-0100", 'a = "x", "y"', "a = 60 * 1,000", "a = (b + 1)/0,5",
      "a =\n  10,000", "a = 10,\n  000", "a = 1234--5678", "a = 0x10000000000000001",
    } do
      assert.matches("file:2: ", value_of(0.5, text))
    end
    assert.same({ a = false }, read({ a = true }, { "--a", "OFF" }))
  end)

  it("accept a removed one after a restart", function()
    local dir = tmp.dir()
    local words = { "--data", dir, "--old", "--config", write "rate = 0.25" }
    assert.matches("unknown option %-%-old", error_of(read({ new = 1 }, words)))
    local source = source_of(words)
    source:keep(dir)
    assert(source:read(assert(settings.declare { old = false, rate = 0.5 })))
    require("lunode.loop").run()
    assert.same({ new = 1 }, read({ new = 1 }, words))
    table.insert(words, "--typo")
    assert.matches("unknown option %-%-typo", error_of(read({ new = 1 }, words)))
  end)

  it("accept the file of one that is no longer secret after a restart", function()
    local dir = tmp.dir()
    local words = { "--data", dir, "--key-file", write "was a secret" }
    local source = source_of(words)
    source:keep(dir)
    for _, case in ipairs { { settings.secret, "was a secret" }, { "x", "x" }, { settings.secret, "was a secret" } } do
      assert(source:read(assert(settings.declare { key = case[1] })))
      require("lunode.loop").run()
      assert.same({ key = case[2] }, read({ key = case[1] }, words))
    end
  end)

  -- The sample is from a script with { rate = 0.5, is_on = true, name = "", key = secret }, and is never made again.
  it("are read from the sample of their format", function()
    local source = source_of { "--is-on=no", "--key", "k" }
    source:load "spec/formats/script-settings-1"
    assert(source:read {})
    assert.same({ rate = 0.25, is_on = false, name = "", key = "k" }, source:for_logged_code():read(
      settings.declare { rate = 0.5, is_on = true, name = "", key = settings.secret }))
  end)

  it("are read from the sample of format 2, which records that the secret was given", function()
    local source = source_of {}
    source:load "spec/formats/script-settings-2"
    assert(source:read {})
    assert.same({ rate = 0.25 }, source:for_logged_code():read(settings.declare { rate = 0.5 }))
    assert.matches("the setting key is missing",
      error_of(source:for_logged_code():read(settings.declare { key = { type = "secret", default = "" } })))
  end)

  it("survive any damage to one of their two files, which is then written again", function()
    local names = { "/script-settings", "/script-settings.copy" }
    local function sample(name)
      return tmp.read("spec/formats/script-settings-2" .. name)
    end
    for damaged, name in ipairs(names) do
      local bytes = sample(name)
      for _, text in ipairs {
        false, "", bytes:sub(1, -2), ("\0"):rep(#bytes), (bytes:gsub("rate", "rbte")),
        (bytes:gsub("\x3e\x80", "\x3e\x81")),
      } do
        local dir, source = tmp.dir(), source_of {}
        assert.are_not.equal(bytes, text)
        tmp.write(dir .. names[3 - damaged], sample(names[3 - damaged]))
        if text then
          tmp.write(dir .. name, text)
        end
        source:load(dir)
        source:keep(dir)
        require("lunode.loop").run()
        assert(source:read {})
        assert.same({ rate = 0.25 }, source:for_logged_code():read(settings.declare { rate = 0.5 }))
        assert.equal(tmp.read(dir .. names[1]), tmp.read(dir .. names[2]):sub(9))
      end
    end
  end)

  it("reach older code from a file once they have become secret", function()
    local source = source_of { "--key-file", tmp.write(tmp.dir() .. "/key", "open sesame") }
    assert(source:read(assert(settings.declare { key = settings.secret })))
    assert.same({ key = "open sesame" }, source:for_logged_code():read(settings.declare { key = "" }))
  end)

  -- What the old code gets after two restarts with a new script and new options.
  local function read_in_rolling_restart(old, old_words, new, new_words)
    local dir, source = tmp.dir(), nil
    for _, start in ipairs { { old, old_words }, { new, new_words }, { new, new_words } } do
      source = source_of(start[2])
      source:load(dir)
      source:keep(dir)
      assert(source:read(assert(settings.declare(start[1]))))
      require("lunode.loop").run()
    end
    return assert(source):for_logged_code():read(settings.declare(old))
  end

  it("keep their default for older code once they are retyped", function()
    for _, words in ipairs { {}, { "--vat", "0.19" } } do
      assert.same({ vat = 0.19 }, read_in_rolling_restart({ vat = 0.19 }, words, { vat = 0 }, { "--vat", "19" }))
    end
  end)

  it("keep the last value for older code that requires it, once they have a default", function()
    for kind, case in pairs { integer = { 6, 6 }, string = { "eu", "us" }, boolean = { false, true } } do
      local old, new, given = { x = { type = kind } }, { x = case[2] }, { "--x=" .. tostring(case[1]) }
      assert.same({ x = case[1] }, read_in_rolling_restart(old, given, new, {}))
      assert.same({ x = case[2] }, read_in_rolling_restart(old, given, new, { "--x=" .. tostring(case[2]) }))
    end
  end)

  it("give newer code no default for a required value, and ask for its script if that adds the setting", function()
    local source = source_of {}
    assert(source:read(settings.declare { region = "test" }))
    assert.matches("region is missing.* config file$",
      error_of(source:for_logged_code():read(settings.declare { region = { type = "string" } })))
    assert.matches("zone is missing.*install the script",
      error_of(source:for_logged_code():read(settings.declare { zone = { type = "string" } })))
  end)

  it("do not round an integer that is out of range", function()
    local source = source_of { "--n=-9223372036854775809" }
    assert.matches("give an integer", error_of(source:read(settings.declare { n = 1 })))
  end)

  it("do not give older code an empty secret in place of a removed one", function()
    local old, given = { key = { type = "secret", default = "" } }, { "--key", "open sesame" }
    assert.matches("the setting key is missing", error_of(read_in_rolling_restart(old, given, {}, {})))
    assert.same({ key = "open sesame" }, read_in_rolling_restart(old, given, {}, given))
    assert.same({ key = "" }, read_in_rolling_restart(old, {}, {}, {}))
    assert.same({ key = "" }, read_in_rolling_restart(old, given, old, {}))
  end)

  it("leave no recorded value behind when they become secret", function()
    local dir = tmp.dir()
    local source = source_of { "--key", "open sesame" }
    source:keep(dir)
    for _, case in ipairs { { "", true }, { settings.secret, false } } do
      assert(source:read(assert(settings.declare { key = case[1] })))
      require("lunode.loop").run()
      for _, name in ipairs { "/script-settings", "/script-settings.copy" } do
        assert.equal(case[2], tmp.read(dir .. name):find "open sesame" ~= nil)
      end
    end
  end)

  it("are redacted when they are secret and escaped", function()
    local secret = 'a "long"\\ first line\nand more'
    assert(read({ key = settings.secret }, { "--key", secret }))
    for _, text in ipairs {
      logger.escape(secret), ("%q"):format(secret), require("lunode.json").encode(secret), secret:match "[^\n]*",
      require("lunode.http").escape(secret),
    } do
      assert.matches('^"?%(redacted%)"?$', secrets.redact(text))
    end
  end)

  it("are redacted in the JSON of either library, also inside other JSON", function()
    local secret, encoders = 'wJal/K7+"\b\f\127=', { require("cjson").encode, require("lunode.json").encode, tostring }
    assert(read({ key = settings.secret }, { "--key", secret }))
    for _, inner in ipairs(encoders) do
      for _, outer in ipairs(encoders) do
        assert.not_matches("wJal", secrets.redact(outer(inner(secret))))
      end
    end
  end)

  it("refuse a value of another type, a missing value, and the name of a node's option", function()
    assert.matches("%-%-port: .* a port from 0 to 65535", error_of(read({ port = 80 }, { "--port", "65536" })))
    assert.matches("LUNODE_N: .* an integer", error_of(read({ n = 1 }, {}, { LUNODE_N = "1.5" })))
    assert.matches("api_key is missing.*LUNODE_API_KEY", error_of(read { api_key = settings.secret }))
    assert.matches("api_key is missing", error_of(read({ api_key = settings.secret }, { "--api-key=" })))
    assert.matches("conflicts with lunode's option %-%-data", error_of(read { data = "x" }))
  end)

  it("replace an option that lunode adds, which keeps its default", function()
    local source = settings.source({ { name = "new-one", default = "a", parse = tostring } }, function(list)
      return options.read(list, { "--new-one", "7" }, function() end)
    end)
    local declared = assert(settings.declare { new_one = 1 })
    assert.equal("7", source:option({}, "new_one"))
    assert.same({ new_one = 7 }, source:read(declared))
    assert.equal("a", source:option(declared, "new_one"))
  end)

  -- The numbers are those of 0.3.0, the first release with settings. They must never grow.
  for kind, reserved in pairs { custom = 22, service = 44 } do
    it(("conflict with no option of a %s node that is newer than settings"):format(kind), function()
      local source, conflicts = require("lunode.cli." .. kind).source {}, 0
      for _, option in ipairs(source:options {}) do
        local list = source:options(assert(settings.declare { [options.config_key(option.name)] = "" }))
        conflicts = conflicts + (list and 0 or 1)
      end
      assert.equal(reserved, conflicts)
    end)
  end

  it("are validated when they are declared", function()
    for pattern, given in pairs {
      ["lowercase"] = { Port = 1 }, ["unknown field defualt"] = { a = { defualt = 1 } },
      ["type must be"] = { a = print }, ["must be an integer"] = { a = { type = "integer", default = "x" } },
      ["only default of a secret"] = { a = { type = "secret", default = "x" } },
      ["taken by the file"] = { a = settings.secret, a_file = "" },
    } do
      assert.matches(pattern, error_of(settings.declare(given)))
    end
  end)

  it("read a secret from a file, and keep it out of the log", function()
    local given = { key = settings.secret }
    assert.same({ key = "s3%cr.t" }, read(given, { "--key-file", write "\xef\xbb\xbfs3%cr.t\r\n" }))
    assert.matches("is empty", error_of(read(given, { "--key-file", write "\n" })))
    assert.matches("cannot be read", error_of(read(given, { "--key-file", tmp.dir() })))
    assert.matches("both", error_of(read(given, { "--key-file", write "a", "--key", "b" })))
    assert.equal("(redacted), (redacted)!", secrets.redact "s3%cr.t, s3%cr.t!")
    logger.error("GET /?key=%s failed", "s3%cr.t")
    assert.equal("GET /?key=(redacted) failed", logger.recent()[1].text)
  end)

  it("still accept the option of a setting that a reload has removed", function()
    local source = source_of { "--old", "2" }
    assert.same({ old = 2 }, source:read(settings.declare { old = 1 }))
    assert.same({ new = 1 }, source:read(settings.declare { new = 1 }))
  end)

  it("can be given as a table, with the same checks", function()
    local declared = settings.declare { port = 80, rate = 0.5, is_on = true }
    assert.same({ port = 81, rate = 0.1, is_on = false },
      settings.given { port = 81, rate = 0.1, is_on = false }:read(declared))
    assert.matches("did you mean port", error_of(settings.given { prot = 1 }:read(declared)))
    assert.matches("port must be a port", error_of(settings.given { port = "x" }:read(declared)))
  end)

  it("are read-only, and a misspelt name is an error", function()
    local view = settings.view(function()
      return { port = 80, is_on = false }
    end)
    assert.same({ 80, false }, { view.port, view.is_on })
    assert.error_matches(function() return view.prot end, "no setting prot")
    assert.error_matches(function() view.port = 1 end, "read%-only")
  end)
end)
