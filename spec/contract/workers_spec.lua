-- lunode.workers, with real processes and in the simulator. spec/workers/workers_spec.lua has their life in a node.

local kit = require "spec.contract.kit"

local MODULE = "spec.support.worker_module"

local function outcome(result, err)
  return err and ("%s %s"):format(err.code, err.definite and "definite" or "unknown") or result
end

local function contract(world, has_virtual_time)
  local task, workers = world.task, world.require "lunode.workers"

  local function with_pool(name, options, body, module)
    it(name, function()
      local reported, ok, err = kit.collect_errors(world), nil, nil
      task.spawn(function()
        local pool <close> = workers.start(module or MODULE, options)
        ok, err = pcall(body, pool, reported)
      end)
      kit.till(world, function() return ok ~= nil end, "the calls", 90)
      repeat until not world.loop.step(1) -- a closed pool leaves nothing active
      assert(ok, err)
    end)
  end

  local function begin(pool, ...)
    local call = task.spawn(pool.call, pool, ...)
    task.yield()
    return call
  end

  with_pool("has the arguments, results and errors of RPC", {}, function(pool)
    local rpc, served = world.require "lunode.rpc", {}
    for name, fn in pairs(require(MODULE)) do
      served[name] = function(_, ...) return fn(...) end
    end
    local server <close> = assert(rpc.serve(kit.HOST .. ":0", served))
    local peer <close> = rpc.peer(server:address(), { timeout = 600 })
    for i, case in ipairs {
      { "give" }, { "give", { false } }, { "give", { { a = { 1.5, "\0\255" } }, 2 } }, { "bytes", { 300000 } },
      { "give", { ("y"):rep(300000) } }, { "arity", table.pack(nil, 1, nil) },
      { "give", table.pack(nil, "no", "EMINE") }, { "raise", { { code = "EMINE", message = "no", definite = false } } },
      { "raise", { "a bug" } }, { "missing" }, { "unsendable" },
    } do
      assert.same(outcome(peer:call(case[1], case[2])), outcome(pool:call(case[1], case[2])), i)
    end
    assert.equal(3, pool:call("arity", { 1, nil, 3 }))
    assert.error_matches(function() pool:call("give", { print }) end, "function")
  end)

  with_pool("keeps its state after an error, which has a traceback", {}, function(pool, reported)
    assert.equal(1, pool:call "count")
    local _, err = pool:call("raise", { "a bug" })
    assert.equal("a bug", err.message)
    assert.matches("worker_module.lua:%d+:", err.data.traceback)
    assert.matches("^worker .*a bug\nstack traceback", reported[1])
    assert.equal(2, pool:call("sleep", { 0 }))
  end)

  with_pool("is replaced after a crash, and repeats no call", {}, function(pool)
    local function is_new()
      return pool:call "count" == 1 and pool:call("swap_global", { true }) == nil
    end
    assert.is_true(is_new())
    assert.equal("ECONNRESET unknown", outcome(pool:call "exit"))
    assert.is_true(is_new())
  end)

  with_pool("completes a call that was cancelled", {}, function(pool)
    pool:call "count"
    local running = begin(pool, "sleep", { 0.01 })
    running:cancel()
    running:join()
    assert.equal(3, pool:call "count")
  end)

  with_pool("waits longer after each crash", {}, function(pool)
    local started = world.loop.now()
    for _ = 1, 4 do pool:call "exit" end
    assert.is_true(world.loop.now() - started >= 0.05 + 0.1 + 0.2)
  end)

  with_pool("limits the size of values", { max_message = 100 }, function(pool)
    assert.equal("EMSGSIZE definite", outcome(pool:call("give", { ("x"):rep(100) })))
    assert.equal("EMSGSIZE unknown", outcome(pool:call("bytes", { 100 })))
  end)

  with_pool("finishes its calls after close", {}, function(pool)
    local first, second = begin(pool, "sleep", { 0 }), begin(pool, "count")
    pool:close()
    assert.equal("ENOTCONN definite", outcome(pool:call "count"))
    assert.same({ 1, 2 }, { first:join(), second:join() })
  end)

  with_pool("logs through its parent, without secrets", {}, function(pool)
    world.require("lunode.util.secrets").add "a worker's secret"
    pool:call("log", { "it is a worker's secret" })
    assert.equal("worker " .. MODULE .. ": it is (redacted)", world.require("lunode.logger").recent()[1].text)
    assert.equal("(redacted)", select(2, pool:call("raise", { "a worker's secret" })).message)
  end)

  with_pool("says why its module does not load", { count = 2 }, function(pool)
    assert.matches("module 'absent' not found.*%(ECONNREFUSED%)", tostring(select(2, pool:call "count")))
  end, "absent")

  if not has_virtual_time then
    return
  end

  with_pool("reports an unknown outcome if a running call is interrupted", {}, function(pool)
    pool:call "count"
    local running, queued = begin(pool, "sleep", { 5 }), begin(pool, "count")
    queued:cancel()
    running:cancel()
    assert.equal("cancelled", (select(2, queued:join())))
    assert.matches("^cancelled; the outcome of sleep in worker .* is unknown", (select(2, running:join())))
    pool:call "count"
    local _, message = task.with_timeout(0.05, function()
      local _, err = pcall(pool.call, pool, "sleep", { 5 })
      assert.is_false(err.definite)
      error(err)
    end)
    assert.matches("^timed out; the outcome of sleep", message)
  end)

  with_pool("serves beside a busy one", { count = 2 }, function(pool)
    local _ <close> = begin(pool, "sleep", { 5 })
    assert.equal(1, pool:call "count")
  end)

  with_pool("has a bounded queue, whose calls have not run", { queue = 2, queue_bytes = 100 }, function(pool)
    pool:call "count"
    local running = begin(pool, "sleep", { 5 })
    assert.equal("ETIMEDOUT definite", outcome(pool:call("count", {}, { timeout = 0 })))
    local large = begin(pool, "count", { ("x"):rep(100) })
    assert.matches("%(queue_bytes%) %(EBUSY%)", tostring(select(2, pool:call "count")))
    large:cancel()
    local first, second = begin(pool, "count"), begin(pool, "count")
    assert.matches("%(queue%) %(EBUSY%)", tostring(select(2, pool:call "count")))
    running:cancel()
    assert.same({ 3, 4 }, { first:join(), second:join() })
  end)

  for _, module in ipairs { MODULE, "absent" } do
    with_pool("has no timeout after the end of a call of " .. module, {}, function(pool, reported)
      local logger = world.require "lunode.logger"
      pool:call "count"
      logger.warn "the last line"
      task.sleep(61)
      assert.same({}, reported)
      assert.equal("the last line", logger.recent()[1].text)
    end, module)
  end

  with_pool("does not start a call that has too little time left, once one has missed its deadline", {}, function(pool)
    pool:call("sleep", { 1 })
    local running, missed = begin(pool, "sleep", { 1 }), begin(pool, "sleep", { 1 }, { timeout = 1.5 })
    local late, short = begin(pool, "sleep", { 1 }, { timeout = 2.2 }), begin(pool, "count", {}, { timeout = 2.2 })
    assert.same({ 2, "ETIMEDOUT unknown", "ETIMEDOUT definite", 4 },
      { running:join(), outcome(missed:join()), outcome(late:join()), short:join() })
  end)

  with_pool("finishes a burst that fits into its timeout", { count = 2, timeout = 2.3 }, function(pool)
    local burst = {}
    for i = 1, 4 do burst[i] = begin(pool, "sleep", { 1 }) end
    for _, call in ipairs(burst) do assert(call:join()) end
  end)

  with_pool("is killed after the pool's timeout", { timeout = 4 }, function(pool)
    pool:call "count"
    assert.equal("ETIMEDOUT unknown", outcome(pool:call("sleep", { 3 }, { timeout = 1 })))
    assert.equal(3, pool:call "count")
    begin(pool, "sleep", { 1000 }):cancel()
    assert.equal(1, pool:call("count", {}, { timeout = 5 }))
  end)

  with_pool("counts failures at the same time once for its backoff", { count = 6 }, function(pool)
    for _ = 1, 6 do begin(pool, "sleep_and_exit", { 1 }) end
    task.sleep(5)
    pool:call "exit"
    assert.equal(1, pool:call("count", {}, { timeout = 1 }))
  end)
end

local real, simulated = kit.both()
describe("a worker", function() contract(real) end)
describe("a worker, simulated", function() contract(simulated, true) end)
