-- codecs.lua BARE REPS: what bench/run codecs does. BARE is the program of bare_codecs.c.
local compress = require "lunode.compress"
local crypto = require "lunode.crypto"
local median = require "bench.common.median"

local BARE, REPS = arg[1], math.tointeger(arg[2])
local SIZE, COUNT = 1 << 20, 50

-- Lines of a log in JSON, which gzip reduces to about a sixth.
local function generate()
  math.randomseed(1)
  local lines = {}
  for i = 1, SIZE // 60 do
    lines[i] = ('{"time":%d,"user":"user%d","path":"/items/%x","status":%d}\n'):format(1800000000 + i,
      math.random(1000), math.random(1 << 20), math.random(200, 204))
  end
  return table.concat(lines):sub(1, SIZE)
end

local function ours(name, input)
  local fn = compress[name] or function(bytes) return crypto.digest(name, bytes) end
  assert(fn(input))
  local started = os.clock()
  for _ = 1, COUNT do
    assert(fn(input))
  end
  return os.clock() - started
end

local function bare(name, path)
  local pipe <close> = assert(io.popen(("'%s' %s %s %d %d"):format(BARE, name, path, COUNT, SIZE)))
  local seconds = pipe:read "n"
  assert(pipe:close())
  return seconds
end

local plain, path = generate(), os.tmpname()
local inputs = { gunzip = compress.gzip(plain), unsnappy = compress.snappy(plain) }
print(("%-16s %8s %8s %6s"):format("CPU µs per MiB", "lunode", "library", "ratio"))
for _, name in ipairs { "md5", "sha1", "sha256", "sha512", "gunzip", "unsnappy" } do
  local input, own, library = inputs[name] or plain, {}, {}
  assert(assert(assert(io.open(path, "wb")):write(input)):close())
  for rep = 1, REPS do
    own[rep], library[rep] = ours(name, input) * 1e6 / COUNT, bare(name, path) * 1e6 / COUNT
  end
  print(("%-15s %8.0f %8.0f %6.2f"):format(name, median(own), median(library), median(own) / median(library)))
end
os.remove(path)
