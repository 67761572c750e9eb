-- A script's `require`, `package` and `load`, without a node. stock_lua_spec.lua compares them with Lua's.
local loader = require "lunode.code.loader"
local resources = require "lunode.code.resources"
local scripts = require "lunode.code.script"
local tmp = require "lunode.test.tmp"

-- Returns the globals of a version whose modules have these texts, and the version.
local function open(texts)
  local script = { file = "app.lua", modules = {}, resources = resources.new() }
  function script.find(name)
    return texts[name]
  end
  return loader.open(script), script
end

describe("a version of a script", function()
  it("shares no module with another version", function()
    local texts = { rules = "return {}", assigned = "package.loaded[...] = 7" }
    local old, new = open(texts), open(texts)
    assert.not_equal(old.require "rules", new.require "rules")
    assert.equal(7, new.require "assigned")
    assert.is_nil(package.loaded.assigned)
  end)

  it("searches preload, then its files, then an appended searcher", function()
    local globals = open { a = "return 'file'", b = "return 'file'" }
    function globals.package.preload.a() return "preload" end
    table.insert(globals.package.searchers, function() return function() return "searcher" end end)
    assert.same({ "preload", "file", "searcher" }, { globals.require "a", globals.require "b", globals.require "c" })
  end)

  it("names a cycle and a syntax error", function()
    local globals = open { a = "require 'b'", b = "require 'a'", broken = "return +" }
    assert.error_matches(function() globals.require "a" end, "require cycle: a -> b -> a;", 1, true)
    assert.matches("^broken.lua:1:", (select(2, pcall(globals.require, "broken"))))
  end)

  it("lends its modules to the process only until it is discarded", function()
    local globals, script = open { lent = "return {}" }
    local value = require "lent"
    assert.equal(value, globals.require "lent")
    script.resources:discard()
    assert.is_nil(package.loaded.lent)
  end)

  it("runs a module again that the process has loaded and then removed from its package.loaded", function()
    local texts = { helper = "return 1" }
    local _, script = open(texts)
    finally(function() script.resources:discard() end)
    assert.equal(1, (require "helper"))
    texts.helper, package.loaded.helper = "return 2", nil
    assert.equal(2, (require "helper"))
    texts.helper, package.loaded.helper = "return 3", nil
    assert.equal(3, loader.require_at_prompt "helper")
  end)

  it("leaves a module that only the process has required to the next version, until its file changes", function()
    local dir, path = tmp.dir(), package.path
    finally(function() package.path, package.loaded.state = path, nil end)
    package.path = dir .. "/?.lua;" .. path
    local function state_after(text)
      tmp.write(dir .. "/state.lua", text)
      open { state = text }
      return (require "state")
    end
    assert.equal(state_after "return { 1 }", state_after "return { 1 }")
    assert.same({ 2 }, state_after "return { 2 }")
  end)

  it("lets a library define a global although the script has locked _G", function()
    local before = getmetatable(_G)
    finally(function() rawset(setmetatable(_G, before), "ADDED", nil) end)
    local script = { file = "app.lua", modules = {}, resources = resources.new(), find = function() end }
    local text = [[
      setmetatable(_G, { __newindex = function(_, name) error(name .. " is undeclared") end })
      load "ADDED = 1"()
      return ADDED]]
    assert.equal(1, scripts.run(script, text))
  end)

  it("lets a library see a global that a service sets with rawset after it has loaded", function()
    local code = assert(require("lunode.service.code").load("app.lua", [[
      return require("lunode.service").define { name = "app", serve = function()
        rawset(_G, "REGION", "eu")
        return load "return REGION"()
      end }]]))
    finally(function() code.resources:discard() end)
    assert.equal("eu", code.definition.serve())
  end)

  it("keeps `_ENV` the first upvalue of a function that uses it as a value", function()
    local get = open { get = "return function() local own = _ENV return own.x end" }.require "get"
    debug.setupvalue(get, 1, { x = 3 })
    assert.equal(3, get())
  end)

  it("ignores only its own `ssl` once lunode.socket has replaced that", function()
    package.loaded["lunode.socket.luasec"] = { is_installed = true }
    finally(function() package.loaded["lunode.socket.luasec"] = nil end)
    local globals = open { a = "return 'file'", ssl = "return 'file'" }
    table.insert(globals.package.searchers, 3, function() return function() return "next" end end)
    assert.same({ "file", "next" }, { globals.require "a", globals.require "ssl" })
  end)
end)

it("a forwarder calls the wrapper of a global each time, and the wrapper reaches the original", function()
  rawset(_G, "greet", string.upper)
  finally(function() rawset(_G, "greet", nil) end)
  local forward = loader.forward_to "greet"
  rawset(_G, "greet", function(name) return forward(name) .. "!" end)
  assert.same({ "A!", "B!" }, { forward "a", forward "b" })
end)
