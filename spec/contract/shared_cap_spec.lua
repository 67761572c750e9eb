-- The option shared_cap: a bound on the output of all connections of a server that holds within a loop iteration.

local kit = require "spec.contract.kit"

kit.describe("shared_cap", function(world)
  local function accept(count, options)
    local conns, codes = {}, {}
    function options.on_connect(conn)
      conns[#conns + 1] = conn
    end
    function options.on_close(conn, _, code)
      codes[conn] = code
    end
    local _, port = kit.listen(world, options):sock()
    for _ = 1, count do
      kit.connect(world, port, {})
    end
    kit.till(world, function()
      return #conns == count
    end, "the connections")
    return conns, codes
  end

  it("closes a connection with more than its share once the total is exceeded, and no other", function()
    local conns, codes = accept(4, { shared_cap = 1000 })
    conns[4]:set { shared_cap = 0 }
    assert.is_true(conns[1]:write(("x"):rep(600)))
    assert.is_true(conns[2]:write(("x"):rep(600))) -- the write that crosses the cap
    assert.is_true(conns[3]:write "small")
    assert.is_true(conns[4]:write(("x"):rep(600)))
    assert.equal("ENOMEM", (select(3, conns[1]:write "x")))
    kit.till(world, function()
      return codes[conns[1]]
    end)
    assert.same({ [conns[1]] = "ENOMEM" }, codes)
  end)

  it("does not count what has been sent", function()
    local conn = accept(1, { shared_cap = 1000 })[1]
    for _ = 1, 3 do
      assert.is_true(conn:write(("x"):rep(2000)))
      kit.till(world, function()
        return conn:stats().queued == 0
      end)
    end
  end)
end)
