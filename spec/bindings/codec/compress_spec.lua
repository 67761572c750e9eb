-- lunode.compress: its limits and streams. compress_python_spec.lua compares the formats.

local compress = require "lunode.compress"
local limit = require "lunode.limit"
local misuse = require "spec.support.misuse"

local FORMATS = { gunzip = compress.gzip, unsnappy = compress.snappy }

local MEMORY = 32 << 20 -- bytes; the smallest limit that can be set

-- The message of a refusal; or "bytes" if the call has allocated more than MEMORY.
local function refusal(name, input, options)
  local ok, _, err, exceeded = limit.call(100000, MEMORY, compress[name], input, options)
  return ok and err or exceeded
end

describe("lunode.compress", function()
  for name, pack in pairs(FORMATS) do
    it(name .. " returns exactly max_bytes, and refuses more without allocating it", function()
      for _, size in ipairs { 1, 1024, 1025, 100000 } do
        local packed = pack(("x"):rep(size))
        assert.equal(size, #compress[name](packed, { max_bytes = size }))
        assert.same({ nil, ("the decompressed data is larger than %d bytes (max_bytes)"):format(size - 1), "EMSGSIZE" },
          { compress[name](packed, { max_bytes = size - 1 }) })
      end
      local bomb = pack(("x"):rep(MEMORY + 1))
      assert.matches("max_bytes", refusal(name, bomb, { max_bytes = MEMORY - 100 }))
      assert.equal("bytes", refusal(name, bomb, { max_bytes = math.huge }))
    end)
  end

  it("has a default limit, and does not trust a declared size", function()
    local member = compress.gzip(("\0"):rep(1 << 20))
    assert.matches("larger than 67108864 bytes", (select(2, compress.gunzip(member:rep(65)))))
    assert.matches("larger than 67108864", (select(2, compress.unsnappy("\x81\x80\x80\x20" .. ("x"):rep(3 << 20)))))
    assert.matches("too short for the length", refusal("unsnappy", "\x80\x80\x80\x18x"))
    assert.matches("incorrect length check", refusal("gunzip", compress.gzip "x":sub(1, -2) .. "\3"))
  end)

  it("names the cause of a failure", function()
    assert.same({ nil, "the gzip data is truncated", "EPROTO" }, { compress.gunzip "" })
    assert.same({ nil, "invalid gzip data: incorrect header check", "EPROTO" }, { compress.gunzip "plain" })
    assert.matches("framing format", (select(2, compress.unsnappy "\xff\6\0\0sNaPpY\1")))
    misuse("unknown option 'max_byte'; did you mean max_bytes?", function() compress.gunzip("", { max_byte = 1 }) end)
    misuse("option 'level' must be an integer from 0 to 9", function() compress.gzip("", { level = 10 }) end)
    misuse("option 'max_bytes' must be", function() compress.gunzip_stream { max_bytes = "1" } end)
    misuse("string expected, got nil", function() compress.gzip(nil) end)
  end)

  it("lets a receiver decode all input after a flush", function()
    local packing <close>, unpacking = compress.gzip_stream(), compress.gunzip_stream()
    for _, text in ipairs { "one", "", ("two"):rep(50000) } do
      assert.equal(text, unpacking:update(packing:update(text) .. packing:flush()))
    end
    assert.equal("", unpacking:update(packing:finish()) .. unpacking:finish())
    misuse("the stream is finished", function() packing:update "more" end)
  end)

  it("counts a stream's whole output, and repeats its error", function()
    local stream, member = compress.gunzip_stream { max_bytes = 5 }, compress.gzip "abc"
    assert.equal("abc", stream:update(member))
    assert.equal("EMSGSIZE", select(3, stream:update(member)))
    assert.equal("EMSGSIZE", select(3, stream:finish()))
  end)

  it("is collected at the pace of zlib's memory if it is abandoned", function()
    local abandoned, left = setmetatable({}, { __mode = "k" }), 0
    collectgarbage()
    local count = 100 + collectgarbage "count" // 16 -- 16 times the heap
    for _ = 1, count do
      abandoned[compress.gzip_stream()] = true
    end
    for _ in pairs(abandoned) do
      left = left + 1
    end
    assert.is_true(left < count / 2, left)
  end)

  it("does not drive the collector if it is closed in time, although other streams stay open", function()
    local open, garbage = {}, setmetatable({}, { __mode = "v" })
    for i = 1, 20 do
      open[i] = compress.gzip_stream()
    end
    collectgarbage()
    local collections = 0
    for _ = 1, 100 + collectgarbage "count" // 16 do
      collections = collections + (garbage[1] and 0 or 1)
      garbage[1] = garbage[1] or {}
      compress.gzip "text"
    end
    assert.is_true(collections <= 3, collections)
    for _, stream in ipairs(open) do
      stream:finish()
    end
  end)
end)
