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

  it("fails the test, also one that is not strict", function()
    kit.fails(spec("return #nil", "strict = false"), "attempt to get length", "0 passed, 1 failed")
    kit.fails(spec 'error { code = "LIMIT", message = "too much" }', "(node n1): LIMIT: too much", "0 passed")
  end)

  it("passes with an error reply, or if the spec expects errors", function()
    kit.passes(spec 'error(require("lunode.resp").error "ERR no", 0)', "1 passed")
    kit.passes(spec("return #nil", 'world = { errors = "record" }'), "1 passed")
  end)
end)

it("a node that stays down with an error in one seed fails the test", function()
  local out = kit.fails([[sim_it("a", { strict = false }, function(world)
    world:node("n1", function() os.exit(world.seed == 4 and 1 or 0) end)
    world:run(1)
  end)]], "in seed 4, node n1 had exited with an error", "0 passed")
  kit.has('allow = { "had exited with an error at the end" }', out)
end)
