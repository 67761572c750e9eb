-- Damaged files of a custom node's own store, on real processes. spec/guarantees has what all kinds of node share.
local data = require "spec.support.data"
local disks = require "spec.guarantees.disks"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"

describe("the own store of a self:replicate member", function()
  local dir, words

  local function start()
    local member = lunode.start(words)
    lunode.port_of(member)
    return member
  end

  local function stop(member)
    member:kill "TERM"
    assert.equal(0, member:wait(60))
  end

  local function inside(code)
    local status, out, err = lunode.run { "attach", "data", "-e", code, cwd = dir }
    assert.equal(0, status, err)
    return out
  end

  before_each(function()
    local address = "127.0.0.1:" .. ports.free()
    dir = tmp.dir()
    words = { "run", "n.lua", "--listen", "127.0.0.1:0", "--id", "n1", "--cluster-listen", address, "--cluster-init",
      "n1=" .. address, cwd = dir }
    tmp.write(dir .. "/n.lua", [[return require("lunode.node").define { name = "test", start = function(self)
      self:serve {}
      self.state.raft = self:replicate { apply = print, snapshot = function() return "" end, restore = function() end }
    end }]])
  end)

  it("is replaced after damage to any file, if the script has no rows in it", function()
    stop(start())
    assert.equal(tmp.read "spec/formats/custom/usage-1/USAGE", tmp.read(dir .. "/data/USAGE"))
    data.sh("cd %s && cp -a data intact", dir)
    local function survives(fn, ...)
      data.sh("cd %s && rm -r data && cp -a intact data", dir)
      fn(...)
      stop(start())
    end
    for path in data.sh("cd %s && find data/store data/USAGE -type f -size +0 ! -name 'LO*'", dir):gmatch "[^\n]+" do
      path = dir .. "/" .. path
      survives(data.flip, path, 9)
      survives(data.sh, "truncate -s 9 %s", path)
      survives(os.remove, path)
    end
    survives(os.remove, dir .. "/data/store/db/CURRENT")
    assert.is_true(data.exists(dir .. "/data/store.damaged/db"))
    for _, text in ipairs { "lunode data 3\nengine leveldb\n", "lunode data 2\nengine leveldc\n", "lunode data 2\n" } do
      survives(tmp.write, dir .. "/data/store/FORMAT", text)
    end
  end)

  it("does not silence the console on a hung disk, nor let it acknowledge a write", function()
    local host = {}
    disks.hanging(host)
    words.env = host.env
    local member = start()
    host.disk.hang()
    local code, out, err = lunode.run { "attach", "data", "-e", "self.store:put('k', 1)", cwd = dir }
    assert.equal(1, code)
    assert.matches("not on disk yet", out .. err)
    assert.equal("2\n", inside "1 + 1")
    host.disk.resume()
    stop(member)
  end)

  it("does not take a long callback before a sync for a hung disk", function()
    local host = {}
    disks.hanging(host)
    words.env = host.env
    local member = start()
    inside "self.store:put('k', 0) while not self.state.raft:read() do end" -- the syncs of the start have ended
    host.disk.hang()
    lunode.run { "attach", "data", "-e", [[self.store:put("k", 1)
      os.execute "sleep 5.1"
      require("lunode.loop").timer(0.5, function() os.execute "kill -KILL $PPID" end)]], cwd = dir }
    assert.not_equal(0, member:wait(60))
    assert.not_matches("a sync of the log", member:stderr())
  end)

  it("counts as used if the script writes to it right after self:replicate", function()
    tmp.write(dir .. "/n.lua", (tmp.read(dir .. "/n.lua"):gsub("end }$", "self.store:put('k', 1) %0")))
    stop(start())
    assert.equal("1 used test n1\n", tmp.read(dir .. "/data/USAGE"))
  end)

  it("counts as used if the process has died before it could note its first row", function()
    local member = start()
    inside "self.store:put('k', 1)"
    stop(member)
    tmp.write(dir .. "/data/USAGE", "1 empty test n1\n")
    stop(start())
    assert.equal("1 used test n1\n", tmp.read(dir .. "/data/USAGE"))
  end)

  it("fits on a small disk, however much is overwritten", function()
    local small, why_not = data.small_disk "48m" -- of which Raft's log takes 32
    if not small then
      return pending(why_not)
    end
    data.sh("ln -s %s %s/data", small, dir)
    local member = start()
    inside "for i = 1, 300 do self.store:put('k', { i, ('x'):rep(100000) }) require('lunode.task').sleep(0.001) end"
    member:kill "KILL"
    member:wait(60)
    start()
    assert.equal("300\n", inside "self.store:get('k')[1]")
  end)

  it("is replaced while the member runs, but never once the script has written to it", function()
    local member = start()
    data.sh("rm -r %s/data/store", dir)
    inside "while not require('lunode.store').inspect 'data/store' do require('lunode.task').sleep(0.05) end"
    inside "self.store:put('k', 1)"
    member:kill "KILL"
    member:wait(60)
    data.sh("rm -r %s/data/store/log", dir)
    for _, command in ipairs { words, { "check", "data", cwd = dir } } do
      local code, out, err = lunode.run(command)
      assert.equal(1, code)
      assert.matches(command == words and "move %S*data/store away" or "log in data/store is missing", out .. err)
    end
    assert(os.rename(dir .. "/data/store", dir .. "/away"))
    local code, _, err = lunode.run(words)
    assert.equal(1, code)
    assert.matches("data/store is missing or empty, .* delete %S*data/EDITION", err)
    assert(os.remove(dir .. "/data/EDITION"))
    stop(start())
  end)
end)

describe("the own store of a node without a machine", function()
  it("is not created again after it was emptied or deleted", function()
    local dir = tmp.dir()
    local words = { "run", "n.lua", "--listen", "127.0.0.1:0", cwd = dir }
    tmp.write(dir .. "/n.lua", [[return require("lunode.node").define { name = "test", start = function(self)
      self:serve {}
    end }]])
    local member = lunode.start(words)
    lunode.port_of(member)
    member:kill "TERM"
    assert.equal(0, member:wait(60))
    for _, command in ipairs { "rm -r %s/data/store/*", "rmdir %s/data/store" } do
      data.sh(command, dir)
      local code, _, err = lunode.run(words)
      assert.equal(1, code)
      assert.matches("data/store is missing or empty", err)
    end
  end)
end)

describe("a flipped length or type in a synced record of the engine", function()
  local function each_flip(path, offset, fn)
    local text = tmp.read(path)
    for bit = 0, 23 do
      local at = offset + 5 + bit // 8 -- a record is checksum:4 length:2 type:1 and its bytes
      tmp.write(path, text:sub(1, at - 1) .. string.char(text:byte(at) ~ 1 << bit % 8) .. text:sub(at + 1))
      assert.equal("ECORRUPT", select(3, fn()), bit)
    end
    tmp.write(path, text)
  end

  it("is not taken for a torn write", function()
    local dir = tmp.dir() .. "/store"
    local rows = assert(store.open(dir, { for_node = true }))
    for i = 1, 3 do
      rows:put("k" .. i, "v")
      assert(rows:commit(true))
    end
    local manifest = data.sh("ls %s/db/MANIFEST-*", dir):match "%S+"
    each_flip(manifest, 7 + ("<I2"):unpack(tmp.read(manifest), 5), function() return rows:scrub(1 << 20) end)
    rows:close()
    each_flip(data.sh("ls %s/db/*.log", dir):match "%S+", 0, function() return store.open(dir, { for_node = true }) end)
  end)
end)
