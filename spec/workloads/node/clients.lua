-- The clients of the workload of custom nodes: the main chunk of one simulated node. They record what the members
-- acknowledge in `run`, and run the jobs that the test puts there.

local KINDS = { "message", "timer", "defer", "task", "hook", "writable", "close", "call", "write", "session" }

return function(run)
  local loop, rpc, task = require "lunode.loop", require "lunode.rpc", require "lunode.task"
  local peers = {}
  local function pick(list)
    return list[loop.random(1, #list)]
  end
  local function token(prefix)
    run.tokens = run.tokens + 1
    return prefix .. run.tokens
  end
  local function call(id, timeout, name, ...)
    peers[id] = peers[id] or rpc.peer(id .. ":7000")
    return peers[id]:call(name, { ... }, { timeout = timeout })
  end
  local function repeatedly(pause, fn)
    task.spawn(function()
      while not run.is_over do
        task.sleep(loop.random(0, pause * 2000 // 1) / 1000)
        fn()
      end
    end)
  end

  local conns = {}
  local function connect(id)
    return require("lunode.tcp_client").connect(id, 7003, {
      decoder = "line",
      on_message = function(_, line)
        local name, holder = line:match "^(%w+) (%w+)$"
        return name and run.on_mark(name, holder)
      end,
      on_close = function(conn)
        conns[id] = conns[id] ~= conn and conns[id] or nil
      end,
    })
  end
  repeatedly(run.pause, function()
    local id, kind = pick(run.core), pick(run.kinds or KINDS)
    if kind == "session" then -- on a connection that stays idle
      return run.tokens % 4 == 0 and connect(id):write(("session %s -\n"):format(token "session")) or token ""
    end
    conns[id] = conns[id] or connect(id)
    conns[id]:write(("%s %s %s\n"):format(kind, token(kind), pick(run.core)))
  end)

  for _ = 1, 2 do
    repeatedly(0.2, function()
      call(pick(run.core), 3, "linger", loop.random(0, 1000) / 1000)
    end)
  end
  repeatedly(2, function()
    call(pick(run.core), 10, "transfer", token "transfer", pick(run.core), loop.random(1, 30), pick { 0, 100, 100000 })
  end)
  repeatedly(2, function()
    call(pick(run.core), 3, "burst", loop.random(1, 50), pick { 0, 1000 }, 1)
  end)
  for _ = 1, run.machine ~= "none" and 2 or 0 do
    repeatedly(0.1, function()
      local name = token "entry"
      local length, err = call(pick(run.cluster.ids), 15, "append", name)
      run.entries[#run.entries + 1] = { name = name, length = length, is_refused = err and err.definite }
    end)
  end

  loop.timer(0, function()
    while run.jobs[1] do
      local job = table.remove(run.jobs, 1)
      task.spawn(function()
        job.result, job.err = call(table.unpack(job))
        job.is_done = true
      end)
    end
  end, 0.05)
end
