-- lunode backup --continuous, lunode restore --to: a node's data as they were at any moment.

local data = require "spec.support.data"
local history = require "lunode.datadir.history"
local http = require "lunode.http"
local json = require "lunode.json"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local till_seldom = require "spec.support.till_seldom"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

describe("a continuous backup", function()
  local node, out

  before_each(function()
    out = tmp.dir() .. "/copy"
  end)

  local function follow()
    return lunode.start { "backup", "--continuous", node.dir, out }
  end

  -- What a node has that runs from the copy.
  local function restored(key, ...)
    local dir = tmp.dir() .. "/restored"
    local code, _, err = lunode.run { "restore", out, dir, ... }
    assert.same({ 0, "" }, { code, err })
    local copy = lunode.kv { dir = dir }
    local value = copy:client():call("GET", key)
    copy:stop()
    return value
  end

  -- Until the copy has so many entries.
  local function wait_for(index)
    till_seldom(function()
      local _, text = lunode.run { "check", out }
      return tonumber(text:match "up to %S+ %(entry (%d+)%)\n$" or 0) >= index
    end, 20, "entry " .. index)
  end

  local function seconds()
    return tonumber(node:client():call("TIME")[1])
  end

  -- Tells the second in which it was set.
  local function set(n)
    assert.equal("OK", node:client():call("SET", "n", n).ok)
    return seconds()
  end

  it("brings back each moment, through kill -9 of either side", function()
    node = lunode.kv {}
    local copier = follow()
    set "1"
    wait_for(1)
    local moment = set "2"
    wait.till(function()
      return seconds() > moment + 1
    end)
    set "3"
    wait_for(3)
    copier:kill "KILL"
    copier:wait()
    set "4" -- the node's log keeps it
    follow()
    wait_for(4)
    node:kill9()
    node:start()
    set "5"
    wait_for(5)
    till_seldom(function() -- what its page tells
      local _, told = lunode.run { "attach", "-e", "node.runtime.followed and node.runtime.followed.since", node.dir }
      return math.abs((tonumber(told) or 0) - moment) < 60
    end)
    local stamp = os.date("!%Y-%m-%d %H:%M:%SZ", moment + 1)
    assert.equal("2", restored("n", "--to", stamp))
    assert.equal("3", restored("n", "--to", "3"))
    assert.equal("5", restored "n")
    assert.equal(1, #data.sh("ls %s", out):gsub("[^\n]", ""))
    local code, _, err = lunode.run { "restore", "--to", "2001-02-03 04:05", out, tmp.dir() .. "/x" }
    assert.equal(1, code)
    assert.is_truthy(err:find("covers nothing before 20%d%d%-[^ ]* %(entry %d+%)"), err)
    code, _, err = lunode.run { "restore", "--to", "2026-02-30 04:05", out, tmp.dir() .. "/x" }
    assert.equal(2, code)
    assert.is_truthy(err:find "give a time such as", err)
  end)

  it("keeps the log for the slower of two backups, until that one moves on or is replaced", function()
    node = lunode.kv {}
    for n = 1, 4 do
      set(n)
    end
    local script = tmp.write(tmp.dir() .. "/followers.lua", [[require("lunode.task").spawn(function(address)
      local function connect()
        local peer = require("lunode.rpc").peer(address, { timeout = 60 })
        peer:call "console.hello"
        return peer
      end
      local function retain(peer, index)
        assert(peer:call("retain", { index }))
        return peer:call("eval", { "node.replica.retained.index", {} }).text
      end
      local slow <close> = connect()
      local fast <close> = connect()
      print(retain(slow, 1), retain(fast, 3), retain(slow, 2))
      slow:close()
      for _ = 1, 100 do -- until the node has seen that
        local new <close> = connect()
        if retain(new, 4) == "3" then return print "replaced" end
      end
    end, ...)]])
    assert.same({ 0, "1\t1\t2\nreplaced\n", "" },
      { lunode.run { "run", script, "unix:" .. node.dir .. "/console.sock" } })
  end)

  it("reports the range of the slowest backup", function()
    node = lunode.kv {}
    local script = tmp.write(tmp.dir() .. "/followers.lua", [[require("lunode.task").spawn(function(address)
      local function report(peer, seconds)
        peer:call "console.hello"
        peer:call("backed_up", { 0, seconds * 1000, seconds < 5 and "slow" or "fast" })
        return assert(peer:call("eval", { "math.floor(node.runtime.followed.to)", {} })).text
      end
      local slow <close> = require("lunode.rpc").peer(address, { timeout = 60 })
      local fast <close> = require("lunode.rpc").peer(address, { timeout = 60 })
      print(report(fast, 5), report(slow, 1), report(fast, 6), report(slow, 2))
    end, ...)]])
    assert.same({ 0, "5\t1\t1\t2\n", "" }, { lunode.run { "run", script, "unix:" .. node.dir .. "/console.sock" } })
  end)

  it("reports a backup that has stopped beside one that runs, until it resumes", function()
    local page, other = "127.0.0.1:" .. ports.free(), tmp.dir() .. "/other"
    node = lunode.kv { "--http", page }
    local function covered() return json.decode(assert(http.get("http://" .. page .. "/api/status")).body).backup end
    local function await(time)
      wait.till(function() return type(covered()) == "table" and covered().to > time end, 60, "a later backup")
    end
    local stopped = lunode.start { "backup", "--continuous", node.dir, other }
    await(0)
    stopped:close()
    local time = loop.time()
    follow()
    wait.till(function()
      local watermark = history.list(out)[1] and history.read_watermark(out .. "/" .. history.list(out)[1] .. "/log")
      return watermark and watermark.time > (time + 3) * 1000
    end, 60, "reports of the other backup")
    assert.is_true(covered().to <= time)
    lunode.start { "backup", "--continuous", node.dir, other }
    await(time)
  end)

  it("follows a member of a cluster, and becomes the data of a node by itself", function()
    local address = "127.0.0.1:" .. ports.free()
    node = lunode.kv { "--id", "n1", "--cluster-listen", address, "--cluster-init", "n1=" .. address }
    set "1"
    local copier = follow()
    wait.till(function()
      return copier:stdout():find "following the log"
    end)
    local client, other = node:client(), node:client()
    for _, value in ipairs { false, "7" } do -- the second transaction is refused
      client:call("WATCH", "n")
      if value then
        other:call("SET", "n", value)
      end
      client:call "MULTI"
      client:call("INCR", "n")
      client:call("INCR", "transactions")
      client:call "EXEC"
    end
    client:call("SET", "end", "1")
    till_seldom(function()
      return data.sh("%s dump --log %s/2*", lunode.bin, out):find 'SET "end"'
    end)
    assert.equal("7", restored "n")
    assert.equal("1", restored "transactions")
  end)

  it("resumes without a gap after a crash of a member, which applies its log only once it has a leader", function()
    local addresses = { "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free() }
    local init = ("n1=%s,n2=%s"):format(addresses[1], addresses[2])
    node = lunode.kv { "--id", "n1", "--cluster-listen", addresses[1], "--cluster-init", init }
    local other = lunode.kv { "--id", "n2", "--cluster-listen", addresses[2], "--cluster-init", init }
    local function back_up(key)
      wait.till(function() return node:client():call("SET", key, "1").ok end, 60, "a leader")
      till_seldom(function() return select(2, lunode.run { "dump", out }):find(key) end, 60, key)
    end
    follow()
    back_up "first_key"
    back_up "second_key"
    other:kill9()
    node:kill9()
    node:start()
    wait.till(function() return node.process:stderr():find "calls follow" end, 60)
    other:start()
    back_up "third_key"
    assert.equal(1, #history.list(out))
    assert.equal("1", restored "third_key")
  end)

  it("begins anew where the node's log is not the one that it followed", function()
    node = lunode.kv {}
    local copier = follow()
    set "1"
    set "2"
    wait_for(2)
    node:stop()
    data.sh("rm -r %s", node.dir)
    node:start()
    set "another"
    wait.till(function()
      return copier:stderr()
        :find "starting a new base backup: the log has entries 1 to 1, which do not continue the backup"
        and select(2, copier:stdout():gsub("following the log", "")) == 2
    end)
    assert.equal("another", restored "n")
  end)

  it("starts a new copy if the node was replaced before the copy's first entry", function()
    node = lunode.kv {}
    set "old"
    local copier = follow()
    wait_for(1)
    copier:kill "TERM"
    copier:wait(20)
    node:stop()
    data.sh("rm -r %s", node.dir)
    node:start()
    set "new"
    assert.equal(1, node:client():call("INCR", "other"))
    follow()
    wait_for(2)
    assert.equal("new", restored "n")
  end)

  describe("across deploys", function()
    local function now()
      return ("@%.3f"):format(loop.time() + 0.001)
    end

    -- Returns the moment just after it.
    local function deploy(label)
      local script = 'require("lunode.kv").command("LABEL", { arity = 1, run = function() return %q end })'
      assert.equal(0, (lunode.run { "deploy", tmp.write(tmp.dir() .. "/a.lua", script:format(label)), node.dir }))
      return now()
    end

    local function label_at(moment)
      local dir = tmp.dir() .. "/restored"
      till_seldom(function() return lunode.run { "restore", out, dir, "--to", moment } == 0 end, 60)
      return lunode.kv({ dir = dir }):client():call "LABEL"
    end

    local copier, first

    before_each(function()
      node = lunode.kv {}
      deploy "one"
      copier = follow()
      wait.till(function() return copier:stdout():find "following" end, 60)
      first = now()
    end)

    it("restores the release of each moment", function()
      local second = deploy "two"
      set "1"
      assert.same({ "one", "two" }, { label_at(first), label_at(second) })
    end)

    it("is the remedy when a node's own directory has a later release", function()
      set "1"
      deploy "two"
      node:kill9()
      local code, _, err = lunode.run { "restore", node.dir, tmp.dir(), "--to", "entry:1" }
      assert.equal(0, code)
      assert.matches("may have been deployed after that time", err)
    end)

    it("does not give the release of a stopped node's deploy to the time before it", function()
      copier:kill "TERM"
      copier:wait(60)
      local before = now()
      node:stop()
      deploy "two"
      node:start()
      copier = follow()
      wait.till(function() return copier:stdout():find "following" end, 60)
      assert.equal("two", label_at(now()))
      assert.matches("missed a deploy", (select(3, lunode.run { "restore", out, tmp.dir(), "--to", before })))
      assert.equal("one", label_at(before))
    end)

    it("warns of the moments whose release it has missed", function()
      copier:kill "TERM"
      copier:wait(60)
      local second, third = deploy "two", deploy "three"
      follow()
      assert.equal("three", label_at(third))
      local code, _, err = lunode.run { "restore", out, tmp.dir(), "--to", second }
      assert.equal(0, code)
      assert.matches("warning: .* missed a deploy", err)
      assert.matches("note: from .* missed a deploy", (select(2, lunode.run { "check", out })))
      assert.equal("one", label_at(second))
    end)
  end)

  it("reconnects after a timeout, although the node is sending again", function()
    node = lunode.kv {}
    local copier = follow()
    set "1"
    wait_for(1)
    copier:kill "TERM"
    copier:wait(20)
    set "2"
    local script = tmp.write(tmp.dir() .. "/paused.lua", [[local streams = require "lunode.rpc.streams"
      local open, path, out = streams.open, ...
      function streams.open(...) -- the first stream times out at once, instead of after a pause of a minute
        local stream = assert(open(...))
        streams.open, stream.receive = open, function() return nil, { code = "ETIMEDOUT", message = "silence" } end
        return stream
      end
      require("lunode.task").spawn(require("lunode.datadir.continuous").run, path, out, 7, error, function() end)]])
    lunode.start { "run", script, node.dir .. "/console.sock", out }
    wait_for(2)
    assert.equal("2", restored "n")
  end)

  it("has a growing lag if it dies during its first base backup", function()
    local page = "127.0.0.1:" .. ports.free()
    node = lunode.kv { "--http", page }
    local script = tmp.write(tmp.dir() .. "/dies.lua", [[local path, out = ...
      local function die() os.exit(7) end
      require("lunode.task").spawn(require("lunode.datadir.continuous").run, path, out, 7, die, function() end)]])
    assert.equal(7, (lunode.run { "run", script, node.dir .. "/console.sock", out }))
    local function lag()
      return tonumber(assert(http.get("http://" .. page .. "/metrics")).body:match "\nlunode_backup_lag_seconds (%S+)")
    end
    local first = assert(lag())
    wait.till(function() return lag() > first end)
  end)

  it("leaves no gap between one day's copy and the next", function()
    node = lunode.kv {}
    local copier = follow()
    set "1"
    wait_for(1)
    copier:kill "TERM"
    copier:wait(20)
    data.sh("mv %s/2* %s", out, out .. os.date("!/%Y-%m-%dT%H%M%SZ", os.time() - 86400 - 60))
    set "2"
    follow()
    till_seldom(function()
      local _, text = lunode.run { "check", out }
      return #history.list(out) == 2 and text:find ": covers " and not text:find "has a gap"
    end, 20, "a second copy that joins the first")
    set "3"
    wait_for(3)
    assert.equal("2", restored("n", "--to", "2"))
    assert.equal("3", restored "n")
  end)

  it("of a member without a majority falls behind, and says so", function()
    local page, addresses = "127.0.0.1:" .. ports.free(), { "127.0.0.1:" .. ports.free(), "127.0.0.1:" .. ports.free() }
    local init = ("n1=%s,n2=%s"):format(table.unpack(addresses))
    node = lunode.kv { "--id", "n1", "--cluster-listen", addresses[1], "--cluster-init", init, "--http", page,
      patient = false }
    local other = lunode.kv { "--id", "n2", "--cluster-listen", addresses[2], "--cluster-init", init }
    wait.till(function()
      return other:client():call("SET", "n", "1").ok
    end, 60, "a leader")
    follow()
    local function lag()
      local response = assert(http.get("http://" .. page .. "/metrics"))
      return tonumber(response.body:match "\nlunode_backup_lag_seconds (%S+)")
    end
    wait.till(function() return history.is_one(out) and lag() end, 30, "the base backup and the metric")
    assert.not_matches("backed_up", node.process:stderr()) -- a line each second would flood the log
    other:kill9()
    local lost = loop.time()
    wait.till(function()
      return loop.time() > lost + 2
    end)
    local elapsed = loop.time() - lost
    assert.is_true(lag() >= elapsed)
    local code, _, err = lunode.run { "restore", "--to", ("@%.3f"):format(lost + 0.1), out, tmp.dir() .. "/x" }
    assert.equal(1, code)
    assert.matches("covers nothing after", err)
    code, _, err = lunode.run { "backup", "--stale", node.dir, tmp.dir() .. "/plain" }
    assert.equal(0, code)
    assert.matches("may lack writes after", err)
    other:start()
    wait.till(function()
      return lag() < loop.time() - lost - elapsed
    end, 60, "the backup to catch up")
    assert.equal("1", restored("n", "--to", ("@%.3f"):format(lost + 0.1)))
  end)

  it("does not hurt the node when its own disk is full, and goes on when there is room", function()
    local disk, why = data.small_disk "40m"
    if not disk then
      return pending(why)
    end
    node, out = lunode.kv {}, disk .. "/copy"
    local copier = follow()
    wait.till(function()
      return copier:stdout():find "following the log"
    end)
    local client, big = node:client(), ("x"):rep(1 << 20)
    for i = 1, 40 do
      assert.equal("OK", client:call("SET", "big" .. i % 4, big).ok)
    end
    wait.till(function()
      return copier:stderr():find "retrying"
    end)
    set "last"
    data.sh("mount -o remount,size=400m %s", disk)
    wait_for(41)
    assert.equal("last", restored "n")
  end)
end)
