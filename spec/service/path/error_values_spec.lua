-- What callers and operators see of a script's errors that are not plain strings.

local code = require "lunode.service.code"
local kit = require "spec.service.kit"

describe("an error value", function()
  sim_it("has the same code and message from an operation, an effect and a send", { seeds = 1 }, function(world)
    local app = kit.start(world, kit.script([[
      effects = { raise = raise, refuse = refuse },
      write = {
        raise = raise, refuse = refuse,
        defer = function(ctx, how, name, err) ctx[how](ctx, name, { err }, { attempts = 1, failed = "note" }) end,
        note = function(ctx, _, cause) ctx.store:put("cause", cause) end,
        take = function(ctx) local cause = ctx.store:get "cause" ctx.store:delete "cause" return cause end,
      }]], "local function raise(_, err) error(err) end local function refuse(_, err) return nil, err end"),
      { members = 1 })
    app:settle()
    world:run(2)
    for _, case in ipairs {
      { { reason = "late" }, "EHANDLER", "it failed" },
      { { code = 404, message = "gone" }, "404", "gone" },
      { { code = "EOUTER", message = { message = "inner" } }, "EOUTER", "inner" },
    } do
      for _, name in ipairs { "raise", "refuse" } do
        local _, err = app:call("n1", name, case[1])
        assert.same({ case[2], case[3], case[1].reason }, { err.code, err.message, err.data.reason })
        for _, how in ipairs { "effect", "send" } do
          app:call("n1", "defer", how, name, case[1])
          world:run(1)
          local cause = app:call("n1", "take")
          assert.same({ case[2], case[3] }, { cause.code or "EHANDLER", cause.message })
        end
      end
    end
  end)

  it("is readable if a script raises it while it loads", function()
    assert.same({ nil, "EBAD: no plan" }, { code.load("s.lua", 'error { code = "EBAD", message = "no plan" }') })
  end)

  it("names the modules of a require cycle", function()
    local _, err = code.load("s.lua", 'require "a"', function(name)
      return name == "a" and 'require "b"' or 'return require "a"'
    end)
    assert.matches("require cycle: a -> b -> a", err, 1, true)
  end)
end)
