-- Three members on disks of their own, which are full: reads go on, writes are refused at once, what frees space is
-- taken, no election is needed, and members end when they are asked to. Real processes.

local cleanup = require "lunode.test.cleanup"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local topologies = require "spec.support.topologies"
local wait = require "lunode.test.wait"

local IDS = { "n1", "n2", "n3" }

local function small_disk(size)
  local dir = tmp.dir()
  local mounted = os.execute(("mount -t tmpfs -o mode=700,size=%s tmpfs %s 2>/dev/null"):format(size, tmp.quote(dir)))
  if not mounted then
    pending "no file system can be mounted here"
  end
  cleanup.add(function()
    os.execute("umount -l " .. tmp.quote(dir))
  end)
  return dir
end

local function start()
  local addresses, nodes = {}, {}
  for i, id in ipairs(IDS) do
    addresses[i] = ("127.0.0.1:%d"):format(ports.free())
    IDS[id] = ("%s=%s"):format(id, addresses[i])
  end
  local init = table.concat({ IDS.n1, IDS.n2, IDS.n3 }, ",")
  for i, id in ipairs(IDS) do
    nodes[i] = lunode.kv {
      "--id", id, "--cluster-listen", addresses[i], "--cluster-init", init, "--election-timeout", "1000",
      dir = small_disk "130m" .. "/data",
    }
  end
  return nodes
end

local function term_of(client)
  return tonumber(client:call("INFO", "replication"):match "raft_term:(%d+)")
end

-- The disks do not fill or drain at the same moment, so a leader may hand over to members that still have space.
local function handovers(nodes)
  local count = 0
  for _, node in ipairs(nodes) do
    count = count + select(2, node.process:stderr():gsub("the disk is full: transferring leadership", ""))
  end
  return count
end

describe("where the disks of all members are full, a cluster", function()
  it("reads, refuses writes, deletes, never loses its leader, and its members end", function()
    local nodes, clients = start(), {}
    for i, node in ipairs(nodes) do
      clients[i] = node:client()
    end
    wait.till(function()
      return clients[1]:call("SET", "a", "1").ok
    end, 60, "a leader")
    local term = term_of(clients[1])
    local value, count, refusals = ("x"):rep(500000), 0, 0
    wait.till(function()
      count = count + 1
      local err = clients[count % 3 + 1]:call("SET", "fill" .. count, value).err
      refusals = err and err:find "^MISCONF" and refusals + 1 or 0
      return refusals == 3
    end, 120, "the disks to be full")
    assert.is_true(count > 20, "full after " .. count)
    local current -- a member whose disk filled first lacks committed entries, and refuses reads
    wait.till(function()
      current = {}
      for _, client in ipairs(clients) do
        current[#current + 1] = client:call("GET", "a") == "1" and client or nil
      end
      return current[2]
    end, 60, "a majority to serve reads")
    for i, client in ipairs(current) do
      assert.equal("1", client:call("GET", "a"))
      assert.matches("^MISCONF", client:call("SET", "b", value).err)
      assert.equal(1, client:call("DEL", "fill" .. i))
      client:call "MULTI"
      client:call("DEL", "fill" .. i + 3)
      assert.same({ 1 }, client:call "EXEC")
    end
    assert.same({ ok = "OK" }, current[2]:call "FLUSHALL")
    assert.equal(0, current[1]:call "DBSIZE")
    for i = 0, 10 do
      wait.till(function()
        return current[1]:call("SET", "again" .. i, value).ok
      end, 60, "writes to go on")
    end
    assert.is_true(term_of(clients[1]) <= term + handovers(nodes), "an election that no handover explains")
    for _, node in ipairs(nodes) do
      node:stop()
    end
  end)
end)

describe("a group whose disk fills up during transactions over several groups", function()
  it("keeps no slot locked, and takes part in reads and deletions", function()
    local disk = small_disk "100m"
    local client = topologies.start("cross-slot", { [2] = disk .. "/data" }):client()
    local first, second, large, reply = "{b}", "{c}", ("x"):rep(400000), nil -- in g1 and g2
    assert.equal("OK", client:call("MSET", first, "1", second, "2").ok)
    os.execute(("cat /dev/zero >%s 2>/dev/null"):format(tmp.quote(disk .. "/filler")))
    for i = 1, 300 do
      reply = client:call("MSET", first, "1", second .. i, large)
      if reply.err and reply.err:find "^MISCONF" then
        break
      end
    end
    assert.matches("^MISCONF", reply.err)
    assert.same({ "1", "2" }, client:call("MGET", first, second))
    assert.equal(2, client:call("DEL", first, second))
  end)
end)
