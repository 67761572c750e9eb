local pieces = require "lunode.raft.storage.pieces"

local CHUNK = 128 << 10

describe("splitting a snapshot", function()
  it("joins and divides its parts, and skips empty ones", function()
    local parts, chunks = { "", "a", ("b"):rep(2 * CHUNK), "", "c" }, {}
    local whole = table.concat(parts)
    for chunk in pieces.split(function() return table.remove(parts, 1) end) do
      chunks[#chunks + 1] = chunk
    end
    assert.same({ CHUNK, CHUNK, 2 }, { #chunks[1], #chunks[2], #chunks[3] })
    assert.is_true(whole == table.concat(chunks))
    assert.is_nil(pieces.split ""())
  end)

  it("does not copy the rest of a string for each chunk", function()
    local next_chunk = pieces.split(("x"):rep(64 * CHUNK))
    collectgarbage "stop"
    local before = collectgarbage "count"
    next_chunk()
    local bytes = (collectgarbage "count" - before) * 1024
    collectgarbage "restart"
    assert.is_true(bytes < 8 * CHUNK)
  end)
end)
