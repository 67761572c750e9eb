-- The errors that production only logs.

local kit = require "spec.test.kit"

kit.prepare()

describe("a command of kv that raises an error", function()
  local function spec(body, options)
    return ([[sim_it("a", { seeds = 1, %s }, function(world)
      local is_done
      world:node("n1", function()
        local kv = require "lunode.kv"
        kv.command("BAD", { arity = 1, run = function() %s end })
        assert(kv.start { host = "0.0.0.0", port = 6380, dir = "data" })
      end)
      world:run(1)
      world:node("client", function()
        require("lunode.task").spawn(function()
          require("lunode.redis").connect("n1:6380"):call "BAD"
          is_done = true
        end)
      end)
      world:eventually("a reply", function() return is_done end)
    end)]]):format(options or "", body)
  end

  it("gets a warning, which fails a strict test", function()
    kit.has("has crashed (node n1): ", kit.passes(spec "return #nil", "1 passed"))
    kit.fails(spec "return #nil", "attempt to get length", "0 passed, 1 failed", { "--strict" })
  end)

  it("gets one that fails no test if the error is its own", function()
    kit.has("planted", kit.passes(spec 'error "planted"', "1 passed", { "--pedantic" }))
  end)

  it("shows the code and the message of an error table", function()
    kit.has("(node n1): LIMIT: too much", kit.passes(spec 'error { code = "LIMIT", message = "too much" }', "1 passed"))
  end)

  it("gets none for an error reply, or if the spec expects errors", function()
    kit.passes(spec 'error(require("lunode.resp").error "ERR no", 0)', "1 passed", { "--strict" })
    kit.passes(spec("return #nil", 'world = { errors = "record" }'), "1 passed", { "--strict" })
  end)
end)
