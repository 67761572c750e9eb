local builder = require("lunode.dispatching").builder
local resp = require "lunode.resp"
local stream = require "lunode.stream"

describe("the reply builder", function()
  local ID = string.pack(">i8i8", 1, 2)

  local function build(text)
    builder.begin(true)
    builder.add("values")
    builder.open()
    builder.add(text, 1, 1.5, true, nil, resp.null_array, resp.OK, resp.set { resp.map { "a", resp.null } })
    builder.open()
    builder.close()
    builder.tuple("a", resp.null)
    builder.entries { ID, resp.command("f", "v") }
    builder.close()
    builder.add("last", 2)
    return builder.close(), resp.map { "values", {
      text, 1, 1.5, true, resp.null, resp.null_array, resp.OK, resp.set { resp.map { "a", resp.null } }, {},
      { "a", resp.null }, { "1-2", { "f", "v" } },
    }, "last", 2 }
  end

  it("gives the bytes of the equivalent tables in either protocol, also inside of a table", function()
    for _, text in ipairs { "", ("x"):rep(200000) } do
      for protocol = 2, 3 do
        local view, tables = build(text)
        assert.equal(resp.encode({ 0, tables }, protocol), resp.encode({ 0, view }, protocol))
      end
    end
  end)

  it("ends a reply when it is encoded, unless it is kept", function()
    local text = ("x"):rep(200000)
    builder.begin()
    builder.add(text)
    local view = builder.close()
    assert.equal(resp.command(text), resp.encode(builder.keep(view)))
    assert.equal(resp.command(text), resp.encode(view, 3))
    assert.has_error(function() resp.encode(view) end)
  end)

  it("raises instead of mixing two replies, or of giving a malformed one", function()
    local view = build ""
    builder.begin()
    assert.has_error(function() resp.encode(view) end)
    stream.encode {}
    assert.has_error(function() builder.add(1) end, "no reply is being built")
    builder.begin()
    assert.has_error(function() builder.add(1, print) end, "cannot encode a function")
    assert.has_error(builder.close)
    builder.begin(true)
    builder.add "key"
    assert.has_error(builder.close)
  end)
end)
