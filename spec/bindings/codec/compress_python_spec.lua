-- lunode.compress beside Python's gzip and python3-snappy, on generated and damaged input.

local compress = require "lunode.compress"
local prng = require "spec.support.prng"
local python = require "spec.support.python"

local COUNT = os.getenv "LUNODE_FULL" == "1" and 3000 or 150

local SOURCE = [[
import gzip, snappy
FUNCTIONS = {
    "gzip": lambda data: gzip.compress(data, len(data) % 10, mtime=1), "gunzip": gzip.decompress,
    "snappy": snappy.compress, "unsnappy": snappy.uncompress,
}
def answer(name, data):
    try:
        return FUNCTIONS[name](bytes.fromhex(data)).hex()
    except Exception:
        return False
]]

local function ask(name, inputs)
  local cases = {}
  for i, input in ipairs(inputs) do
    cases[i] = { name, python.hex(input) }
  end
  local results = python.answers(SOURCE, cases)
  for i, result in ipairs(results) do
    results[i] = result and python.from_hex(result)
  end
  return results
end

local function through(stream, chance, input)
  local output = {}
  for _, chunk in ipairs(python.chunks(chance, input)) do
    output[#output + 1] = stream:update(chunk)
    output[#output + 1] = chance:odds(0.2) and stream:flush() or nil
  end
  local rest = stream:finish()
  return rest and table.concat(output) .. rest
end

for pack, unpack in pairs { gzip = "gunzip", snappy = "unsnappy" } do
  describe("compress." .. pack, function()
    local chance, plain = prng.new(1), {}
    for i = 1, COUNT do
      plain[i] = python.bytes(chance, 100000)
    end

    it("writes what Python reads", function()
      local packed = {}
      for i, bytes in ipairs(plain) do
        local is_stream = pack == "gzip" and i % 2 == 0
        packed[i] = is_stream and through(compress.gzip_stream { level = i // 2 % 10 }, chance, bytes)
          or compress[pack](bytes)
      end
      assert.same(plain, ask(unpack, packed))
    end)

    it("reads what Python writes, and agrees with it on damaged input", function()
      local inputs, refused = {}, 0
      for i, packed in ipairs(ask(pack, plain)) do
        assert.equal(plain[i], compress[unpack](packed))
        for _, input in ipairs { packed .. packed, packed .. "\0\0" .. packed, python.damage(chance, packed) } do
          -- Python takes no input for no members, and ignores the header's reserved flags.
          local is_lenient = pack == "gzip" and (input == "" or (input:byte(4) or 0) >= 32)
          inputs[#inputs + 1] = not is_lenient and input or nil
        end
      end
      for i, expected in ipairs(ask(unpack, inputs)) do
        local result, _, code = compress[unpack](inputs[i])
        assert.same({ expected or "EPROTO" }, { result or code }, python.hex(inputs[i]:sub(1, 100)))
        if pack == "gzip" then
          assert.equal(result, through(compress.gunzip_stream(), chance, inputs[i]))
        end
        refused = refused + (expected and 0 or 1)
      end
      assert.is_true(refused > COUNT / 2)
    end)
  end)
end
