local escapes = require "lunode.util.escapes"
local json = require "lunode.json"

local function bytes_up_to(last)
  local bytes = {}
  for code = 0, last do
    bytes[#bytes + 1] = string.char(code)
  end
  return table.concat(bytes)
end

describe("escaped text", function()
  it("is printable, and Lua reads it back", function()
    local quoted = escapes.quote(bytes_up_to(255))
    assert.matches("^[ -~]*$", quoted)
    assert.equal(bytes_up_to(255), load("return " .. quoted)())
  end)

  it("is read back as JSON", function()
    assert.equal(bytes_up_to(127), json.decode(escapes.quote(bytes_up_to(127), escapes.json)))
  end)

  it("has the short escapes only in the forms that know them", function()
    assert.same({ "\\n", "\\x0a", "%0A" }, { escapes.lua "\n", escapes.hex "\n", escapes.percent "\n" })
  end)

  it("has an escape for each byte of a character", function()
    assert.equal("%C3%A4", escapes.percent "\u{e4}")
  end)
end)
