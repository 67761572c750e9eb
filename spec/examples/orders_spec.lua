-- examples/orders.lua with examples/payments.lua, while the members of both fail.

local service = require "lunode.service"

local ORDERS, SECONDS, RUNS = 24, 8, { seeds = 1, full = 100 }

describe("examples/orders.lua", function()
  sim_it("charges and credits each paid order once, and lets the others expire", RUNS, function(world)
    local members = { "n1", "n2", "n3", "bank" }
    local bank = service.simulate(world, "examples/payments.lua", { "bank" })
    local shop, files = service.simulate(world, "examples/orders.lua")
    for name, text in pairs(files) do
      files[name] = text:gsub('"127%.0%.0%.1:7100"', ("%q"):format(bank[1]))
    end
    local function run(fn)
      world:spawn(function()
        local orders <close> = service.connect(shop, { timeout = 120 })
        local payments <close> = service.connect(bank, { timeout = 120 })
        fn(orders, payments, require("lunode.task").sleep)
      end):join(600)
    end
    run(function(_, payments) assert(payments:deposit("good", 100000)) end)

    for i = 1, 3 do -- a leader is then likely to fail between a charge and its answer
      world:fault { kind = "latency", nodes = { "bank", "n" .. i }, latency = { min = 0.3, max = 0.5 } }
    end
    world:explore { duration = 10, kinds = { "split", "reset", "kill", "crash" }, nodes = members }
    for i = 1, 3 do
      world:at(world.now + 2 * i, function()
        world:fault { kind = "crash", nodes = { "n" .. i }, duration = 1 }
      end)
    end
    local expected, spent = {}, 0
    run(function(orders, _, sleep)
      for n = 1, ORDERS do
        local card = ({ "good", "good", "empty" })[n % 4]
        assert(orders:place(n, n, SECONDS))
        local state, err
        if card then
          state, err = orders:pay(n, card)
          assert(state or err.message == "this order is expired", err and err.message)
        end
        expected[n] = state and card == "good" and "paid" or "expired"
        spent = spent + (expected[n] == "paid" and n or 0)
        sleep(0.3)
      end
    end)

    local states, balance, revenue, refusal = {}, nil, nil, nil
    run(function(orders, payments, sleep)
      sleep(SECONDS)
      for n = 1, ORDERS do
        repeat
          states[n] = assert(orders:get(n)).state
          sleep(states[n] == expected[n] and 0 or 1)
        until states[n] == "paid" or states[n] == "expired"
      end
      while orders:call("service.failures", { "PENDING" })[1][1] do
        sleep(1)
      end
      refusal = select(2, orders:credit("shop", 1))
      balance, revenue = payments:balance "good", orders:revenue "shop"
    end)
    assert.same(expected, states)
    assert.is_true(spent > 0)
    assert.equal(100000 - spent, balance)
    assert.equal(spent, revenue)
    assert.equal("ENOMETHOD", refusal.code)
  end)
end)
