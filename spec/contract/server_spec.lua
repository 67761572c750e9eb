-- The end of a server.

local kit = require "spec.contract.kit"

local function contract(world)
  local function echo(conn, data)
    conn:write(data)
  end

  -- Returns a server, a client that it has accepted, and what that client has seen.
  local function serve(options)
    local server, seen = kit.listen(world, options or { on_read = echo }), { text = "" }
    local client = kit.connect(world, select(2, server:sock()), {
      on_read = function(_, data) seen.text = seen.text .. data end,
      on_close = function(_, _, code) seen.code = code or "closed" end,
    })
    kit.till(world, function() return server:connections() == 1 end)
    return server, client, seen
  end

  it("serves its connections during the grace period, and ends with the last one", function()
    local server, client, seen = serve()
    server:close(math.huge)
    assert.is_nil(server:sock())
    client:write "still"
    kit.till(world, function() return seen.text == "still" end)
    client:close()
    kit.till(world, function() return server:connections() == 0 end)
    kit.settle(world)
    assert.is_false(world.loop.step(0))
  end)

  it("resets the connections that remain after the shortest grace period", function()
    local server, _, seen = serve()
    local began = world.loop.clock()
    server:close()
    server:close(3600)
    server:close(0.05)
    server:close(3600)
    kit.till(world, function() return seen.code and server:connections() == 0 end)
    assert.equal("ECONNRESET", seen.code)
    assert.is_true(world.loop.clock() - began >= 0.04)
  end)

  it("does not wait for a client that has sent no PROXY header", function()
    local server, _, seen = serve { proxy_protocol = true }
    server:close(0)
    kit.till(world, function() return seen.code end)
    assert.equal("ECONNRESET", seen.code)
  end)

  it("takes no grace period from the error that closes it", function()
    local server, client, seen = serve()
    assert.is_false(pcall(function()
      local _ <close> = server
      error(0)
    end))
    kit.settle(world)
    client:write "still"
    kit.till(world, function() return seen.text == "still" end)
  end)

  it("takes a negative grace period for one that is over", function()
    local server, _, seen = serve()
    server:close(-1)
    kit.till(world, function() return seen.code end)
    assert.equal("ECONNRESET", seen.code)
  end)
end

kit.describe("a server", contract)
