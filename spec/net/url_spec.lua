-- URL escaping, queries, and the resolution of references.

local http = require "lunode.http"
local prng = require "spec.support.prng"
local urls = require "lunode.net.url"

describe("a URL", function()
  it("carries any bytes in a segment or a query", function()
    local random = prng.new(1)
    for _ = 1, 200 do
      local text = ("."):rep(random:int(0, 8)):gsub(".", function() return string.char(random:int(0, 255)) end)
      assert.matches("^[%w%%._~-]*$", http.escape(text))
      assert.equal(text, http.unescape(http.escape(text)))
      assert.same({ { [text] = "" }, { [text] = { text, "" } } },
        { http.decode_query(http.encode_query { [text] = { text, "" } }) })
    end
    assert.equal("a=1&a=2&b=two%20words", http.encode_query { b = "two words", a = { 1, 2 }, none = {} })
    assert.same({ a = "b c=%" }, (http.decode_query "&a=b+c=%"))
    assert.has_error(function() http.encode_query { a = { b = 1 } } end)
  end)

  it("is resolved against a base", function()
    local base = urls.parse "https://host/b/c/d?q"
    for reference, expected in pairs {
      g = "/b/c/g", ["g/"] = "/b/c/g/", ["/g"] = "/g", ["?y"] = "/b/c/d?y", ["#s"] = "/b/c/d?q", ["."] = "/b/c/",
      [".."] = "/b/", ["../../../g"] = "/g", ["g/../h?x/../y"] = "/b/c/h?x/../y", ["..g"] = "/b/c/..g",
    } do
      local url = urls.resolve(base, reference)
      assert.same({ "host:443", expected }, { url.address, url.target }, reference)
    end
    assert.equal("[::1]:443", urls.resolve(base, "//[::1]").address)
    assert.equal("unix:/run/a", urls.resolve(urls.parse "unix:/run/a", "/b").origin)
  end)

  it("from a server never names a Unix socket", function()
    for _, reference in ipairs { "unix:/run/a", "http://unix:80/", "//[unix:a]/" } do
      assert.is_nil(urls.resolve(urls.parse "http://host/", reference), reference)
    end
  end)
end)
