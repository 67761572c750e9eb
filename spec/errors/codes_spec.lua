-- The catalogue of error codes against the source files and its page.
local codes = require "lunode.errors.codes"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

-- Redis's commands, options and replies that look like codes.
local WORDS = "ECHO ENCODING ENTRIESADDED ENTRIESREAD EQUAL ERR ERROR ERRORS EVAL EVALSHA EVERY EXAT EXEC "
  .. "EXISTS EXPORT EXTENDED"

-- They explain the errors of Lua itself or of a test, which are strings without a code.
local READ_LUA_ERRORS = {
  "^errors/advice%.lua", "^errors/blame%.lua", "^errors/traceback%.lua",
  "^repl/", "^test/", "^sim/", "^migrations/service/",
  "^service/state/rows%.lua", "^service/protocols/redis_clients%.lua", "^cli/deploy/check%.lua",
}

local MESSAGES = { err = true, message = true, reason = true, failure = true, why = true, fault = true }

local function read_sources()
  local _, paths = process.run { "find", "scripts/lunode", "-name", "*.lua" }
  local sources = {}
  for path in paths:gmatch "scripts/lunode/([^\n]+)" do
    sources[path] = assert(tmp.read("scripts/lunode/" .. path)):gsub("%f[^\n\0]%s*%-%-[^\n]*", "")
  end
  assert(sources["errors/codes.lua"])
  sources["errors/codes.lua"] = nil
  return sources
end

-- The first search or comparison of an error message for English words.
local function text_branch(code)
  for _, test in ipairs { ":find", ":match", '== "', '~= "' } do
    local at = code:find(test, 1, true)
    while at do
      local near = code:sub(math.max(1, at - 20), at + 80)
      local name, text = near:match '([%w_]+)%)?:%l+[ (]"([^"]*)"'
      if not name then
        name, text = near:match '([%w_]+) [=~]= "([^"]* [^"]*)"'
      end
      if MESSAGES[name] and text:gsub("%%.", ""):find "%l%l%l%l" then
        return text
      end
      at = code:find(test, at + 1, true)
    end
  end
end

describe("the catalogue of error codes", function()
  local sources = read_sources()

  it("has exactly the codes that the scripts and the C core name", function()
    local used, wrong = {}, {}
    local function collect(path, text)
      for code in text:gmatch '"(E%u%u+)"' do
        used[code] = not (" " .. WORDS .. " "):find(" " .. code .. " ") and path or nil
      end
    end
    collect("core/status.h", assert(tmp.read "core/status.h"))
    for path, text in pairs(sources) do
      collect(path, text)
    end
    used.EAFNOSUPPORT, used.EALREADY = "core/net/udp.c", "core/net/tcp_stream_tls.c" -- as errno values
    used.ECONNABORTED = "bindings/io/loop.c"
    for code, path in pairs(used) do
      wrong[code] = not codes.of[code][1] and "add it to lunode.errors.codes; it is in " .. path or nil
    end
    for code in pairs(codes.of) do
      wrong[code] = code:find "^E" and not used[code] and "nothing uses it" or nil
    end
    assert.same({}, wrong)
  end)

  it("has a current page", function()
    local code, out, err = lunode.run { "run", "docs/errors.lua" }
    assert.same({ 0, "" }, { code, err })
    assert.is_true(out == tmp.read "docs/errors.md", "run `lunode run docs/errors.lua >docs/errors.md`")
  end)

  it("is the only module that looks for words in a message", function()
    assert.equal("is gone", text_branch 'if tostring(err):find("is gone", 1, true) then')
    assert.equal("timed out", text_branch 'if reply.message == "timed out" then')
    assert.is_nil(text_branch 'if err:find "^WRONGTYPE" or reason == "data" then')
    local found = {}
    for path, text in pairs(sources) do
      found[path] = text_branch(text)
      for _, pattern in ipairs(READ_LUA_ERRORS) do
        found[path] = not path:find(pattern) and found[path] or nil
      end
    end
    assert.same({}, found)
  end)

  it("recognizes the phrases that lunode's own peers send", function()
    for cause, path in pairs {
      wrong_secret = "scripts/lunode/raft/links/auth.lua", no_tls = "core/status.h",
      not_sharded = "scripts/lunode/service/protocols/rpc_methods.lua",
      not_sound = "scripts/lunode/raft/core/leader.lua",
    } do
      assert(codes.cause(assert(tmp.read(path)):gsub("\n%-%-[^\n]*", ""), cause), cause)
    end
    assert.equal("1.500", codes.cause(require("lunode.service.path.wait").refusal(1.5).message, "wait"))
    assert.is_nil(codes.cause("the disk is full", "wait"))
  end)
end)
