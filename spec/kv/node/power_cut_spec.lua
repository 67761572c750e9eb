-- The power fails while a node writes on a slow disk: it starts again from what has reached the disk, with all that
-- the mode of syncing promises, and with the writes as they were after one of them. LUNODE_CUTS=200 makes so many.
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local power_cut = require "spec.support.power_cut"
local resp = require "lunode.resp"
local tcp_client = require "lunode.tcp_client"
local tier = require "spec.support.tier"
local wait = require "lunode.test.wait"

local FULL = os.getenv "LUNODE_FULL" == "1"
local CUTS = math.tointeger(os.getenv "LUNODE_CUTS" or FULL and 40) -- of each engine and mode; nil: a few of some
local EACH = 40 -- from one run
local KEYS = 1000 -- 10 MB
local FILLER = ("0123456789abcdef"):rep(640)

-- Write number i goes to the key i % KEYS.
local function command(i)
  return resp.command("SET", "k" .. i % KEYS, i .. ";" .. FILLER)
end

---Writes to a node without a pause, and counts what was acknowledged.
local function writer(node)
  local self = { sent = 0, acked = 0, rest = "", conn = nil }
  local function go_on()
    while self.sent < self.acked + 64 do
      self.sent = self.sent + 1
      self.conn:write(command(self.sent))
    end
  end
  self.conn = tcp_client.connect(node.host, node.port, {
    on_connect = go_on,
    on_read = function(_, data)
      self.rest = self.rest .. data
      local replies = select(2, self.rest:gsub("%+OK\r\n", ""))
      assert.equal(("+OK\r\n"):rep(replies), self.rest:sub(1, 5 * replies))
      self.rest = self.rest:sub(5 * replies + 1)
      self.acked = self.acked + replies
      go_on()
    end,
  })
  return self
end

local function start(dir, options)
  local words = { dir = dir, small = true, "overlay=4000000", "segment=4000000" }
  for _, word in ipairs(options) do
    words[#words + 1] = word
  end
  return lunode.kv(words)
end

-- Cuts the power now and then. Returns for each cut what had been acknowledged before, now and 4 seconds ago.
local function run(disk, options, cuts)
  local node = start(disk.dir .. "/data", options)
  local w, history, list, begun = writer(node), {}, {}, loop.now()
  wait.till(function()
    history[#history + 1] = { time = loop.now(), acked = w.acked }
    return w.acked > 1000 and loop.now() > begun + (CUTS and 5 or 0) -- some flushes, and syncs of each second
  end, 60, "1000 writes")
  for i = 1, cuts do
    local until_then = loop.now() + math.random() * 0.1
    wait.till(function()
      history[#history + 1] = { time = loop.now(), acked = w.acked }
      return loop.now() > until_then
    end, 60, "the next cut")
    local before = 0
    for _, point in ipairs(history) do
      before = point.time < loop.now() - 4 and point.acked or before
    end
    list[i] = { acked = w.acked, before = before }
    disk:cut(tostring(i))
    list[i].sent = w.sent
  end
  node:kill9()
  w.conn:abort()
  return list
end

-- The number of the last write, where all are there as they were after it.
local function last_write(client)
  local commands, numbers, last = {}, {}, 0
  for key = 0, KEYS - 1 do
    commands[key + 1] = { "GETRANGE", "k" .. key, "0", "20" }
  end
  for i, value in ipairs(client:pipeline(commands)) do
    numbers[i] = math.tointeger(value:match "^%d+") or 0
    last = math.max(last, numbers[i])
  end
  for i, number in ipairs(numbers) do
    local due = last - (last - (i - 1)) % KEYS
    assert(number == math.max(due, 0), ("write %d is there, and k%d has %d"):format(last, i - 1, number))
  end
  assert.equal(last .. ";" .. FILLER, client:call("GET", "k" .. last % KEYS))
  return last
end

local function judge(disk, name, cut, sync, options)
  local dir = disk:mount(name) .. "/data"
  if not CUTS then
    local code, out, err = lunode.run { "check", dir }
    assert.equal(0, code, out .. err)
  end
  local node = start(dir, options)
  local client = node:client()
  local last = last_write(client)
  local least = sync == "always" and cut.acked or sync == "everysec" and cut.before or 0
  assert(last >= least and last <= cut.sent, ("%d writes are there, of %d to %d"):format(last, least, cut.sent))
  client:close()
  node:kill9()
  disk:unmount(name)
end

local function survive(sync, options)
  local disk, reason = power_cut.disk()
  if not disk then
    pending(reason)
  end
  local done, wanted = 0, CUTS or 2
  while done < wanted do
    local cuts = run(disk, options, math.min(EACH, wanted - done))
    for i, cut in ipairs(cuts) do
      judge(disk, tostring(i), cut, sync, options)
    end
    done = done + #cuts
    os.execute(("rm -rf '%s/data'"):format(disk.dir))
  end
end

describe("a power cut amid writes", function()
  for _, engine in ipairs { "leveldb", "rocksdb" } do
    for _, sync in ipairs((CUTS or tier.is_full) and { "always", "everysec", "no" } or { "always" }) do
      it(("leaves a node that starts, with %s and --sync %s"):format(engine, sync), function()
        survive(sync, { "sync=" .. sync, "engine=" .. engine })
      end)
    end

    if CUTS or tier.is_full then
      it(("leaves a member of a cluster that starts, with %s"):format(engine), function()
        survive("always", { "engine=" .. engine, "member=127.0.0.1:" .. ports.free() })
      end)
    end
  end
end)
