-- An error that a client can cause costs about as much as an answer. Instructions are counted, which a busy machine
-- does not change. Those of a pattern cannot be, so its input is long enough to take many minutes if it is quadratic.

local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local redis = require "lunode.redis"
local rpc = require "lunode.rpc"
local suggest = require "lunode.errors.suggest"
local tracebacks = require "lunode.errors.traceback"

describe("a refusal", function()
  it("by an HTTP or RPC handler takes no traceback", function()
    local add, count = tracebacks.add, 0
    finally(function() tracebacks.add = add end)
    function tracebacks.add(...)
      count = count + 1
      return add(...)
    end
    for _, options in ipairs { {}, { middleware = { function(_, proceed) return proceed() end } } } do
      local web <close> = assert(http.listen("127.0.0.1:0", { ["POST /"] = function(r) return r:json() end }, options))
      assert.equal(400, http.post("http://" .. web:address(), "{").status)
    end
    local function no() error { code = "ENO", message = "no" } end
    local server <close> = assert(rpc.serve("127.0.0.1:0", { no = no }))
    local peer <close> = rpc.peer(server:address())
    assert.equal("ENO", select(2, peer:call "no").code)
    assert.equal(0, count)
  end)

  it("suggests a name with a few instructions for each letter of the candidates", function()
    local names = {}
    for i = 1, 100 do
      names[i] = ("operation_%03d"):format(i)
    end
    for word, max in pairs { opertaion_100 = 1000, something_else = 500, [("x"):rep(1000)] = 100 } do
      local run = coroutine.create(suggest.hint)
      local count = 0
      debug.sethook(run, function() count = count + 100 end, "", 100)
      assert(coroutine.resume(run, word, names))
      assert.is_true(count > 0 and count < max * #names, count)
    end
  end)

  it("by kv takes linear time for runs of white space", function()
    local client <close> = redis.connect("127.0.0.1:" .. lunode.kv().port, { timeout = 120 })
    local blanks = (" "):rep(1 << 19)
    local quoted = require("lunode.kv.errors").quoting("ERR '%s'", ("\n"):rep(#blanks))
    assert.is_true(quoted.err == "ERR '" .. blanks .. "'")
    for expected, words in pairs {
      ["Unknown lua shebang option: a"] = { "EVAL", "#!lua a" .. blanks .. "b\nreturn 1", "0" },
      ["Invalid metadata value given: a"] = { "FUNCTION", "LOAD", "#!lua a" .. blanks .. "b\nreturn 1" },
    } do
      assert.matches(expected, (select(2, client:call(table.unpack(words)))))
    end
  end)
end)
