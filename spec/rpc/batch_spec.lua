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

  it("get an error for a result that cannot be sent, and the others their results", function()
    local loop, deep = require "lunode.loop", {}
    for _ = 2, 32 do deep = { deep } end
    local results = { { a = { 1 } }, { 1, print }, false, deep, deep[1], ("x"):rep(5000), 1 << 40, "last" }
    local _, address = kit.serve { get = function(_, id) return results[id] end }
    local client, report = kit.raw(address), stub(loop, "report")
    finally(function() report:revert() end)
    client.conn:write(msgpack.encode { 0, 0, "$/hello", { { lunode = 1, max_message = 4096 } } })
    send(client, { "get", "get", "get", "get", "get", "get", "get", "get" })
    for id, result in ipairs(results) do
      assert.same((id == 2 or id == 4 or id == 6) and msgpack.null or result, client.response(id)[4])
    end
    assert.stub(report).was.called(3)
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
