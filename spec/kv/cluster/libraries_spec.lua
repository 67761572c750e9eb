-- The client libraries that people have, in their cluster modes, against three processes: their leader is killed, and
-- each goes on with the one that follows.

local kit = require "spec.kv.cluster.process_kit"
local libraries = require "spec.support.libraries"
local wait = require "lunode.test.wait"

-- All that are here, and why others are not.
local function programs_here(files)
  local programs, missing = {}, {}
  for _, file in ipairs(files) do
    local program, why = libraries.program(table.unpack(file))
    programs[#programs + 1], missing[#missing + 1] = program, why
  end
  return programs, missing
end

-- Three, of which each knows where clients reach the others.
local function cluster(words)
  -- The clients' scripts expect only the failover that the spec causes, also on a slow machine.
  local c = kit.cluster { members = 3, words = { "--election-timeout", "1500", table.unpack(words) } }
  for _, m in ipairs(c.members) do
    wait.till(function()
      local slots = m:ask("CLUSTER", "SLOTS")
      return slots and slots[1] and #slots[1] == 5
    end, 20, m.id .. " to know the others")
  end
  return c
end

-- All at once: one failover is enough for them.
local function go_on(files, words, fault)
  local programs, missing = programs_here(files)
  if #programs > 0 then
    local c = cluster(words)
    local asked = c:follower()
    for _, program in ipairs(programs) do
      program:start(asked.host, asked.port)
    end
    for _, program in ipairs(programs) do
      program:wait_request()
    end
    local old = c:leader()
    old[fault or "kill9"](old)
    wait.till(function()
      return (c:leader():ask("SET", "killed", "1") or {}).ok == "OK"
    end, 20, "another leader to take a write")
    for _, program in ipairs(programs) do
      program:finish()
    end
  end
  if #missing > 0 then
    pending(table.concat(missing, "; "))
  end
end

local CLUSTER_MODES = { { "redis_py_cluster.py" }, { "ioredis_cluster.js" }, { "node_redis_cluster.js" } }

describe("python3-redis, npm's ioredis and npm's redis go on after the leader's death", function()
  it("where members forward to the leader", function()
    go_on(CLUSTER_MODES, {})
  end)

  it("where they answer with MOVED", function()
    go_on(CLUSTER_MODES, { "--redirect", "moved" })
  end)
end)

describe("python3-redis and npm's ioredis in their Sentinel modes", function()
  it("find the next leader", function()
    go_on({ { "redis_py_sentinel.py" }, { "ioredis_sentinel.js" } }, {})
  end)
end)

describe("npm's redis in its Sentinel mode", function()
  it("leaves a leader that hangs", function()
    go_on({ { "node_redis_sentinel.js" } }, {}, "pause")
  end)
end)

describe("npm's socket.io", function()
  it("reaches its servers on all members", function()
    local program, why = libraries.program("socket_io.js", "@socket.io/redis-adapter")
    if not program then
      return pending(why)
    end
    local members = cluster({}).members
    program:start(members[1].host, members[1].port, ("%d,%d,%d"):format(members[1].port, members[2].port,
      members[3].port))
    program:finish()
  end)
end)

describe("the queues of npm's BullMQ and of python3-rq", function()
  it("have all their jobs done although the leader dies", function()
    go_on({ { "bullmq.js", "bullmq" }, { "rq_queue.py", "rq" } }, {})
  end)
end)
