-- Requests that arrive together share a task until a handler waits. No handler can tell.
local kit = require "spec.rpc.kit"
local msgpack = require "lunode.msgpack"
local task = require "lunode.task"

describe("requests that arrive together", function()
  local function send(client, names)
    for id, name in ipairs(names) do
      client.conn:write(msgpack.encode { 0, id, name, { id } })
    end
  end

  it("run once each, in order, with their own contexts", function()
    local order, gate = {}, task.event()
    local function note(ctx, id) order[#order + 1] = ctx.id == id and id end
    local server, address = kit.serve {
      echo = function(ctx, id) note(ctx, id) return id end,
      wait = function(ctx, id) note(ctx, id) gate:wait() return ctx.id end,
      spawn = function(ctx, id) task.spawn(note, ctx, id) return id end,
      refuse = function(ctx, id) note(ctx, id) return nil, "no" end,
      open = function(ctx, id) note(ctx, id) gate:resolve(true) return id end,
    }
    local client = kit.raw(address)
    local names = { "echo", "echo", "wait", "echo", "spawn", "echo", "refuse", "echo", "none", "wait", "open", "echo" }
    send(client, names)
    for id, name in ipairs(names) do
      assert.equal((name == "refuse" or name == "none") and msgpack.null or id, client.response(id)[4])
    end
    assert.same({ 1, 2, 3, 4, 5, 6, 7, 8, 10, 11, 12 }, order)
    assert.same({ #names, 11, 0 }, { #client.got, server:stats().calls, server:stats().active })
  end)

  it("do not run after a handler has closed the connection", function()
    local count = 0
    local server, address = kit.serve {
      echo = function(_, id) count = count + 1 return id end,
      close = function(ctx) ctx.conn:close() end,
    }
    local client = kit.raw(address)
    send(client, { "echo", "close", "echo" })
    require("lunode.test.wait").till(function() return client.closed end)
    assert.same({ 1, 0 }, { count, server:stats().active })
  end)
end)
