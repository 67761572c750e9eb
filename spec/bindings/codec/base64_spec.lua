-- lunode.base64: as RFC 4648 has it.

local base64 = require "lunode.base64"
local process = require "lunode.test.process"

describe("lunode.base64", function()
  it("has the test vectors of RFC 4648", function()
    local vectors = {
      [""] = "", f = "Zg==", fo = "Zm8=", foo = "Zm9v", foob = "Zm9vYg==", fooba = "Zm9vYmE=", foobar = "Zm9vYmFy",
    }
    for bytes, text in pairs(vectors) do
      assert.same({ text, bytes }, { base64.encode(bytes), base64.decode(text) })
    end
  end)

  it("gives back whatever bytes, and writes them as others do", function()
    local bytes = {}
    for i = 1, 3 * 256 do bytes[i] = string.char((i * 167 + i // 256) % 256) end
    for length = 0, #bytes do
      local part = table.concat(bytes, "", 1, length)
      assert.equal(part, base64.decode(base64.encode(part)))
    end
    local _, text = process.run { "base64", "-w", "0", stdin = table.concat(bytes) }
    assert.equal(text, base64.encode(table.concat(bytes)))
  end)

  it("decodes base64url, as in a JSON Web Token, and texts that follow padding", function()
    assert.equal("\251\255\190\255", base64.decode "-_--_w")
    assert.equal("ffo", base64.decode "Zg==Zm8=")
  end)

  it("decodes long texts in lines, of both alphabets, and with padding anywhere", function()
    local random = require("spec.support.prng").new(1)
    for _ = 1, 50 do
      local parts, texts = {}, {}
      for i = 1, 3 do
        local bytes = {}
        for j = 1, random:int(0, 3) * 768 + random:int(0, 4) do bytes[j] = string.char(random:int(0, 255)) end
        parts[i] = table.concat(bytes)
        texts[i] = base64.encode(parts[i]):gsub(("."):rep(random:int(1, 76)), "%0\r\n\0\255")
      end
      local text = table.concat(texts)
      assert.equal(table.concat(parts), base64.decode(text))
      assert.equal(table.concat(parts), base64.decode((text:gsub("[+/]", { ["+"] = "-", ["/"] = "_" }))))
    end
  end)

  it("passes over what is no letter of it", function()
    assert.equal("foobar", base64.decode "Zm9v\r\nYmFy\n")
    assert.equal("", base64.decode "*")
    assert.equal("", base64.decode "Z")
  end)
end)
