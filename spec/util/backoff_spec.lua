local backoff = require "lunode.util.backoff"

describe("a backoff", function()
  it("doubles once, or as often as asked", function()
    assert.equal(0.5, backoff.double(0.25, 10))
    assert.equal(0.25, backoff.double(0.25, 10, 0))
    assert.equal(2, backoff.double(0.25, 10, 3))
  end)

  it("stops at the longest delay", function()
    assert.equal(10, backoff.double(6, 10))
    assert.equal(10, backoff.double(0.25, 10, math.maxinteger))
  end)

  it("keeps a delay of zero after any number of failures", function()
    assert.equal(0, backoff.double(0, 10, math.maxinteger))
  end)
end)
