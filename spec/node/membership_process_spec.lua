-- The member list of a custom node, and the administration of self:replicate, on real processes.
local body = require "lunode.test.body"
local certificate = require "spec.support.certificate"
local data = require "spec.support.data"
local json = require "lunode.json"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local rpc = require "lunode.rpc"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local LISTED = [[
return require("lunode.node").define { name = "test", settings = { %s }, start = function(self)
  self.peers:serve { id = function() return self.id end }
  self.peers:listen { on_members = function(ids, previous) self.state.change = { ids, previous } end }
  self:serve {
    members = function() return self.members end,
    change = function() return self.state.change end,
    count = function() return #self.peers:all "id" end,
    setting = function(_, name) return self.settings[name] end,
  }
end }]]

local REPLICATED = [[
return require("lunode.node").define { name = "test", start = function(self)
  local state = self.state
  state.sum = state.sum or 0
  local raft = self:replicate {
    forward = true,
    apply = function(entry)
      state.sum = state.sum + tonumber(entry.payload)
      return state.sum
    end,
    snapshot = function() return tostring(state.sum) end,
    restore = function(pieces) state.sum = tonumber(pieces()) end,
  }
  self.peers:serve { id = function() return self.id end }
  self:serve {
    add = function(_, n) return raft:propose(tostring(n)) end,
    members = function() return self.members end,
    count = function() return #self.peers:all "id" end,
  }
end }]]

local function new_cluster(script)
  body.extend()
  local cluster = { dir = tmp.dir(), members = {}, clients = {} }
  local links = setmetatable({}, { __index = function(self, i)
    self[i] = "127.0.0.1:" .. ports.free()
    return self[i]
  end })
  cluster.links = links
  tmp.write(cluster.dir .. "/test.lua", script)
  function cluster.list(...)
    local parts = {}
    for at, i in ipairs { ... } do
      parts[at] = ("n%d=%s"):format(i, links[i])
    end
    return table.concat(parts, ",")
  end
  local function words(i, ...)
    return { cwd = cluster.dir, "run", "test.lua", "--listen", "127.0.0.1:0", "--data", "d" .. i, ... }
  end
  function cluster.start(i, ...)
    cluster.members[i] = lunode.start(words(i, "--id", "n" .. i, "--cluster-listen", links[i], ...))
    cluster.clients[i] = "127.0.0.1:" .. lunode.port_of(cluster.members[i])
  end
  function cluster.refuses(message, i, ...)
    local code, _, err = lunode.run(words(i, ...))
    assert.equal(2, code, err)
    assert.matches(message, err)
  end
  function cluster.stop(i, signal)
    cluster.members[i]:kill(signal or "TERM")
    return cluster.members[i]:wait(60)
  end
  function cluster.call(i, name, ...)
    local peer <close> = rpc.peer(cluster.clients[i], { timeout = 60 })
    return peer:call(name, { ... })
  end
  function cluster.reaches(i, count)
    wait.till(function() return cluster.call(i, "count") == count end, 60, ("n%d reaches %d members"):format(i, count))
  end
  function cluster.command(...)
    return lunode.run { cwd = cluster.dir, ... }
  end
  return cluster
end

describe("the member list of a custom node", function()
  it("is stored, so that a member neither runs alone by mistake nor needs --cluster-init again", function()
    local cluster = new_cluster(LISTED:format "")
    cluster.start(1, "--cluster-init", cluster.list(1, 2, 3))
    assert.same({ "n1", "n2", "n3" }, (cluster.call(1, "members")))
    cluster.stop(1, "KILL")
    cluster.refuses("d1 belongs to a member of the cluster n1=.*n3=.*give %-%-id n1 and %-%-cluster%-listen", 1)
    cluster.start(1)
    assert.same({ "n1", "n2", "n3" }, (cluster.call(1, "members")))
    assert.is_nil((cluster.call(1, "change")))
    assert.equal(0, cluster.stop(1))

    cluster.start(1, "--cluster-init", cluster.list(1))
    assert.same({ { "n1" }, { "n1", "n2", "n3" } }, (cluster.call(1, "change")))
    assert.matches("the member list has changed from n1=.*n3=%S+ to n1=", cluster.members[1]:stderr())
  end)

  it("changes at a reload, which a list without the member itself fails", function()
    local cluster = new_cluster(LISTED:format "")
    local function configure(...)
      tmp.write(cluster.dir .. "/node.conf", ("cluster_init = %q\n"):format(cluster.list(...)))
    end
    configure(1, 2)
    cluster.start(1, "--config", "node.conf")
    cluster.start(2, "--config", "node.conf")
    cluster.reaches(1, 2)

    configure(1, 2, 3)
    cluster.start(3, "--config", "node.conf")
    assert.equal(0, (cluster.command("reload", "d1")))
    cluster.members[2]:kill "HUP"
    for i = 1, 3 do
      cluster.reaches(i, 3)
    end
    assert.same({ { "n1", "n2", "n3" }, { "n1", "n2" } }, (cluster.call(2, "change")))

    configure(1, 3)
    local code, _, err = cluster.command("reload", "d2")
    assert.equal(1, code)
    assert.matches("including its own", err)
    assert.same({ "n1", "n2", "n3" }, (cluster.call(2, "members")))
    assert.equal(0, (cluster.command("reload", "d1")))
    assert.same({ "n1", "n3" }, (cluster.call(1, "members")))
    cluster.reaches(1, 2)
  end)

  it("is read from the sample of its format", function()
    local cluster = new_cluster(LISTED:format(""):gsub('"test"', '"cell"'))
    data.sh("tar -xzf spec/formats/custom/members/format-1/cell.tar.gz -C %s && mv %s/data %s/d1", cluster.dir,
      cluster.dir, cluster.dir)
    cluster.refuses("the cluster n1=127.0.0.1:7001,n2=127.0.0.1:7002;", 1)
  end)

  it("has no use for Raft's options, whose names a script's settings may have", function()
    local cluster = new_cluster(LISTED:format "election_timeout = 1.5")
    cluster.refuses("%-%-join has no effect", 1, "--id", "n1", "--cluster-listen", cluster.links[1], "--join",
      cluster.links[2])
    cluster.start(1, "--cluster-init", cluster.list(1), "--election-timeout", "0.25")
    assert.equal(0.25, (cluster.call(1, "setting", "election_timeout")))
    assert.equal(0, (cluster.command("cluster", "status", "--data", "d1")))
    local code, _, err = cluster.command("cluster", "transfer", "n1", "--data", "d1")
    assert.equal(1, code)
    assert.matches("does not call self:replicate", err)
  end)
end)

describe("self:replicate", function()
  it("checks --heartbeat-interval against its own default election timeout", function()
    local cluster = new_cluster(REPLICATED)
    cluster.refuses("334 is too long for an %-%-election%-timeout of 1000: give at most 333", 1, "--id", "n1",
      "--cluster-listen", cluster.links[1], "--heartbeat-interval", "334")
    cluster.start(1, "--cluster-init", cluster.list(1), "--heartbeat-interval", "200")
  end)

  it("replaces a lost member with --join and `lunode cluster`, and recovers from a lost majority", function()
    local cluster, sum = new_cluster(REPLICATED), 0
    local function succeeds(...)
      local code, out, err = cluster.command("cluster", ...)
      assert.equal(0, code, err)
      return out
    end
    local function add(i)
      wait.till(function() -- a busy machine can cause an election
        local result, err = cluster.call(i, "add", 0)
        return not err and assert.equal(sum, result)
      end, 60, "a leader")
      sum = assert(cluster.call(i, "add", 1))
    end
    for i = 1, 3 do
      cluster.start(i, "--cluster-init", cluster.list(1, 2, 3), "--election-timeout", "2000")
    end
    succeeds("wait", "--data", "d1")
    for i = 1, 3 do
      add(i)
    end
    assert.equal(3, sum)

    body.extend()
    succeeds("transfer", "n1", "--data", "d2", "--timeout", "60")
    cluster.stop(3, "KILL")
    cluster.start(4, "--join", cluster.links[2], "--election-timeout", "2000")
    succeeds("wait", "n4", "--data", "d2")
    succeeds("remove", "n3", "--data", "d2", "--timeout", "60")
    add(4)
    wait.till(function() return table.concat(cluster.call(2, "members"), " ") == "n1 n2 n4" end, 60)
    cluster.reaches(4, 3)
    succeeds("wait", "--data", "d4")
    assert.equal(3, json.decode(succeeds("status", "--data", "d4", "--format", "json")).voters)
    assert.matches("all members are identical", succeeds("verify", "--data", "d1"))
    assert.matches("rebuilding n4.*n4 has the same data as n", succeeds("rebuild", "n4", "--force", "--data", "d1"))

    body.extend()
    succeeds("transfer", "n1", "--data", "d2", "--timeout", "60")
    assert.equal(0, cluster.stop(1))
    assert.matches("n1 is follower in term %d+[^\n]*\n$", cluster.members[1]:stderr():match ".*raft: n1 is [^\n]*\n")
    add(2)
    cluster.stop(2, "KILL")
    cluster.stop(4, "KILL")
    succeeds("recover", "d2", "--yes")
    cluster.start(2, "--cluster-init", cluster.list(1, 2, 3))
    add(2)
    assert.equal(6, sum)
    wait.till(function() return table.concat(cluster.call(2, "members"), " ") == "n2" end, 60)
  end)

  it("logs one connection for all polls of `lunode cluster wait`, and each request for a change", function()
    local cluster = new_cluster(REPLICATED)
    cluster.start(1, "--cluster-init", cluster.list(1), "--log-level", "debug")
    local function logged(text)
      return select(2, cluster.members[1]:stderr():gsub(text, ""))
    end
    lunode.start { "cluster", "wait", "n2", "--data", "d1", "--timeout", "600", cwd = cluster.dir }
    wait.till(function() return logged "calls raft" >= 3 end, 60)
    assert.equal(3, logged "info +console:") -- the first connection only finds the kind of node, and is closed
    wait.till(function() return logged "calls raft" >= 6 end, 60)
    assert.equal(3, logged "info +console:")
    lunode.start { "cluster", "remove", "n2", "--data", "d1", "--timeout", "600", cwd = cluster.dir }
    wait.till(function() return logged "info +console: RAFT REMOVE was requested" > 0 end, 60)
  end)

  it("lets `lunode cluster wait --data` recognize a service that is still starting", function()
    local cluster = new_cluster 'return require("lunode.service").define { name = "test", read = { none = print } }'
    assert(require("lunode.util.fs").make_directories(cluster.dir .. "/d1"))
    local console, was_asked = cluster.dir .. "/d1/console.sock", false
    local mute = assert(require("lunode.tcp_server").listen("unix:" .. console, nil, { on_connect = function(conn)
      was_asked = true
      conn:abort()
    end }))
    local command = lunode.start { "cluster", "wait", "--data", "d1", "--timeout", "120", cwd = cluster.dir }
    wait.till(function() return was_asked end, 60)
    mute:close()
    os.remove(console)
    lunode.start {
      "run", "test.lua", "--listen=127.0.0.1:0", "--data=d1", "--id=n1", "--cluster-listen", cluster.links[1],
      "--cluster-init", cluster.list(1), cwd = cluster.dir,
    }
    assert.equal(0, command:wait(120), command:stderr())
  end)

  it("shows a member's wrong secret in `lunode cluster status`, until it is corrected", function()
    local cluster = new_cluster(REPLICATED)
    local function start(i, secret)
      cluster.start(i, "--cluster-init", cluster.list(1, 2), "--cluster-secret-file",
        tmp.write(cluster.dir .. "/secret" .. i, secret:rep(16)))
    end
    local function await_status(wanted, text)
      wait.till(function()
        local code, out = cluster.command("cluster", "status", "--data", "d1")
        return code == wanted and out:find(text)
      end, 60, text)
    end
    start(1, "a")
    start(2, "a")
    await_status(0, "leads")
    cluster.stop(2, "KILL")
    start(2, "b")
    await_status(1, "\nproblem of n2: n1 reports: [^\n]*give every member the same secret")
    cluster.stop(2, "KILL")
    start(2, "a")
    await_status(0, "leads")
  end)

  it("gives the peers beside it the alternate secret, and a new secret and certificate at SIGHUP", function()
    local cluster = new_cluster(REPLICATED)
    local function configure(i, secret, alternate, cert)
      tmp.write(("%s/secret%d"):format(cluster.dir, i), secret:rep(16))
      tmp.write(("%s/alternate%d"):format(cluster.dir, i), alternate:rep(16))
      tmp.write(("%s/%d.conf"):format(cluster.dir, i),
        ("tls_cert_file = %q tls_ca_cert_file = %q"):format(cert, cert))
    end
    local function start(i)
      cluster.start(i, "--cluster-init", cluster.list(1, 2), "--cluster-secret-file", "secret" .. i,
        "--cluster-alternate-secret-file", "alternate" .. i, "--tls-cluster", "yes", "--config", i .. ".conf")
    end
    local old, new = certificate.make "old", certificate.make "new"
    configure(1, "b", "a", old)
    configure(2, "a", "", old)
    start(1)
    start(2)
    cluster.reaches(1, 2)

    cluster.stop(2, "KILL")
    configure(1, "c", "", new)
    configure(2, "c", "", new)
    cluster.members[1]:kill "HUP"
    wait.till(function() return cluster.members[1]:stderr():find "the configuration was read again" end, 60)
    start(2)
    cluster.reaches(1, 2)
    cluster.reaches(2, 2)
  end)
end)
