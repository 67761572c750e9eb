-- The workload's callers and watchers. Runs in the clients' node, and records everything in the journal.

local loop = require "lunode.loop"
local protocols = require "spec.workloads.service.protocols"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local PROTOCOLS = { "client", "rpc", "rpc", "redis", "http" }

-- The names of the members, with removed ones now and then, in random order. Some clients prefer a leader.
local function draw_hosts(run)
  local names = {}
  for _, host in ipairs(run.deployment.hosts) do
    names[#names + 1] = host.options and (not host.is_removed or run.rng:chance(0.2)) and host.name or nil
  end
  run.rng:shuffle(names)
  local leader = run.rng:chance(0.3) and run.deployment:leader(run.rng:pick(run.deployment.group_names))
  return leader and { leader.name, table.unpack(names) } or names
end

local function open(run, user)
  local protocol, hosts = run.rng:pick(PROTOCOLS), draw_hosts(run)
  local session = protocols[protocol](hosts, run.rng:pick { 0.2, 1, 5, 5 }, user)
  session.via = protocol .. " at " .. hosts[1]
  return session
end

local function slices(run)
  return run.rng:chance(run.slowness) and math.floor(run.rng:between(1, 60, 3)) or 0
end

-- ---------------------------------------------------------------- operations

-- The arguments after the key and the token.
local WRITES = {
  append = function(run)
    return slices(run), run.rng:chance(0.2) and run.rng:integer(1, 3000) or "none"
  end,
  refuse = slices,
  lease = function(run)
    return run.rng:integer(1, run.rng:pick { 2, 1000 }), run.rng:integer(10, 2500), run.brief_rows
  end,
  schedule = function(run)
    return run.rng:pick { -5000, 0, 20, 300, 1500 }, slices(run), run.rng:pick { "ok", "ok", "declines" }
  end,
  cancel = function() end,
  notify = function(run)
    return run.rng:pick { 0, 50, 600 }, run.rng:pick { "ok", "ok", "declines" }
  end,
  transfer = function(run)
    return run.rng:pick { "ok", "declines", "crashes" }, run.rng:pick { "out", "none" }
  end,
  post = function(run)
    return run.rng:pick { "ok", "ok", "slow", "slow", "fails", "later" }, run.rng:pick { "out", "none", "none" }
  end,
  push = function() end,
  pop = function(run)
    return run.rng:pick { 0, 100, 1000 }
  end,
}

-- All arguments are strings, so that a retry has the same ones in each protocol.
local function begin_write(run, session, key, name)
  local call = run.journal:begin { key = key, name = name, via = session.via, is_write = true }
  call.args = { key, call.token, WRITES[name](run) }
  for i, value in ipairs(call.args) do
    call.args[i] = tostring(value)
  end
  return call
end

local function begin_read(run, session, key, name, ...)
  return run.journal:begin { key = key, name = name, via = session.via, args = { key, ... } }
end

local function perform(run, session, call, options)
  local args = { table.unpack(call.args) }
  options = options or {}
  args[#args + 1] = session.has_tables and not options.key and run.rng:chance(0.8) and { "unused" } or nil
  local result, err = session.call(call.name, args, options)
  run.journal:finish(call, result, err)
  return result, err
end

local function step_of(call)
  return { call.name, table.unpack(call.args) }
end

local actions = {}

for name in pairs(WRITES) do
  actions[name] = function(run, session, key)
    local result, err = perform(run, session, begin_write(run, session, key, name))
    assert(result or err or name == "pop", "a write has neither a result nor an error")
  end
end

function actions.trespass(run, session, key)
  local name = run.rng:pick { "credit", "service.deliver" }
  assert(not session.call(name, { key, "trespasser", key, "ok" }, {}), "a client has called a private operation")
end

function actions.peek(run, session, key)
  perform(run, session, begin_read(run, session, key, "peek", math.max(slices(run), slices(run))))
end

function actions.peek_stale(run, session, key)
  if session.has_stale then
    local call = run.journal:begin { key = key, name = "peek", via = session.via, args = { key }, is_stale = true }
    perform(run, session, call, { stale = true })
  end
end

function actions.await(run, session, key)
  local position = run.journal.seen[key] + run.rng:integer(1, 3)
  local call = begin_read(run, session, key, "await", position, 500)
  local result = perform(run, session, call)
  assert(not result or result[1] >= position, "a wait has ended early")
end

-- In a sharded service, a key that is moving may be seen twice or not at all.
function actions.survey(run, session)
  if session.has_tables then
    local calls = {}
    for _, key in ipairs { "a", "b", "c" } do
      calls[key] = begin_read(run, session, key, "peek")
    end
    local result = session.call("survey", {}, {}) or {}
    for _, replies in ipairs(result.a and { result } or result) do
      for key, reply in pairs(replies) do
        run.journal:finish(calls[key], reply)
      end
    end
  end
end

-- Attempts with one idempotency key on several members and protocols, some of them concurrent.
function actions.once(run, session, key)
  local call = begin_write(run, session, key, run.rng:pick { "append", "lease", "schedule", "push", "refuse" })
  local function attempt(delay)
    task.sleep(delay)
    local other = open(run)
    perform(run, other, call, { key = call.token })
    other.close()
  end
  run.spawn(attempt, run.rng:pick { 0, 0.05, 1, 3 })
  if not perform(run, session, call, { key = call.token }) then
    attempt(0)
  end
end

function actions.transaction(run, session, key)
  local calls, steps = {}, {}
  for i = 1, run.rng:integer(2, 3) do
    calls[i] = begin_write(run, session, key, run.rng:pick { "append", "append", "lease", "notify", "pop", "refuse" })
    steps[i] = step_of(calls[i])
  end
  table.insert(run.journal.transactions, calls)
  local results, err = session.transaction(steps)
  for i, call in ipairs(calls) do
    run.journal:finish(call, results and results[i], err)
  end
end

function actions.pipeline(run, session, key)
  local calls, steps = {}, {}
  for i = 1, session.pipeline and run.rng:integer(2, 8) or 0 do
    calls[i] = run.rng:chance(0.2) and begin_read(run, session, key, "peek")
      or begin_write(run, session, key, run.rng:pick { "append", "append", "append", "push", "refuse" })
    steps[i] = step_of(calls[i])
  end
  table.insert(run.journal.pipelines, calls)
  for i, outcome in ipairs(calls[1] and session.pipeline(steps) or {}) do
    run.journal:finish(calls[i], outcome[1], outcome[2])
  end
end

-- Concurrent calls on one connection, which a member admits and answers together, or has to queue.
function actions.burst(run, session)
  local names = { "append", "peek", run.rng:pick { "append", "push", "pop", "refuse", "transaction" } }
  local shared = setmetatable({ has_tables = run.rng:chance(0.5) }, { __index = session })
  local rounds = session.is_multiplexed and run.rng:integer(2, 4) or 0 -- an operation's first call is checked singly
  for round = 1, rounds do
    local tasks = {}
    for i = 1, run.world.now < run.ends and run.rng:integer(2, 8) or 0 do
      tasks[i] = task.spawn(actions[run.rng:pick(names)], run, shared, run.rng:pick(run.keys))
    end
    for _ = 1, round == rounds and run.rng:chance(0.1) and 250 or 0 do -- more than the C stack has levels
      tasks[#tasks + 1] = task.spawn(actions.trespass, run, shared, run.keys[1])
    end
    for _, one in ipairs(tasks) do
      one:join()
    end
  end
end

---Retries all work that is kept as failed. Several clients may do so at once.
---@param call fun(name: string, args: any[], options: table): any
function M.retry_failures(run, call)
  local result = call("service.failures", { "LIST" }, {}) or {}
  for _, list in ipairs(result[1] and result[1].id and { result } or result) do -- a sharded service has several
    for _, failure in ipairs(list) do
      run.journal.retried[failure.args[2] or ""] = true
      run.world:sometimes("failed work is retried", call("service.failures", { "RETRY", failure.id }, {}))
    end
  end
end

function actions.retry(run, session)
  return session.has_tables and M.retry_failures(run, session.call)
end

-- Creates a user, calls as that user, deletes the user, and calls again.
function actions.user(run, session, key)
  run.users = run.users + 1
  local name = "user" .. run.users
  local acl = session.has_tables and "service.acl" or "ACL"
  if not session.call(acl, { "SETUSER", name, "on", ">" .. name, "~*", "+@all" }, {}) then
    return
  end
  local own = open(run, name)
  perform(run, own, begin_write(run, own, key, "append"))
  -- A member checks its own copy of the users before it passes a call to another group.
  if session.call(acl, { "DELUSER", name }, {}) and not run.deployment.groups then
    local call = run.rng:chance(0.5) and begin_write(run, own, key, "append") or begin_read(run, own, key, "peek")
    assert(not perform(run, own, call), "a deleted user was served")
    run.world:sometimes("a deleted user is refused", true)
  end
  own.close()
end

M.ACTIONS = sorted.keys(actions)

---Calls until the load ends.
function M.call(run, mix)
  local rng = run.rng
  while run.world.now < run.ends and not run.deployment:is_upgraded() do
    task.sleep(0.05)
  end
  while run.world.now < run.ends do
    local session = open(run)
    for _ = 1, rng:integer(1, 12) do
      if run.world.now < run.ends then
        actions[rng:pick(mix)](run, session, rng:pick(run.keys))
        task.sleep(rng:chance(0.3) and 0 or rng:between(0.001, run.pause))
      end
    end
    session.close()
  end
end

---A write and a read through one member.
---@return string? err
function M.probe(run, name)
  local session = protocols.rpc({ name }, 5)
  session.via = "the final probe at " .. name
  local key = run.rng:pick(run.keys)
  local call = run.journal:begin { key = key, name = "append", via = session.via, is_write = true }
  call.args = { key, call.token }
  local _, err = perform(run, session, call)
  err = err or select(2, perform(run, session, begin_read(run, session, key, "peek")))
  session.close()
  return err and ("%s: %s: %s"):format(name, err.code, err.message)
end

-- ---------------------------------------------------------------- watches

local function apply(run, watcher, batch, floor)
  local key, head = watcher.key, watcher.key .. "/head"
  if batch.snapshot then
    watcher.rows = {}
  end
  local rows, before = watcher.rows, watcher.rows[head] or 0
  for _, change in ipairs(batch.changes) do
    assert(change.key ~= head or change.value > (rows[head] or 0), "a watch has repeated a change")
    rows[change.key] = change.value
  end
  local after = rows[head] or 0
  assert(not batch.snapshot or after >= floor, "not linearizable: a watch has begun with an old snapshot")
  for position = before + 1, after + 1 do
    local entry = rows[("%s/log/%05d"):format(key, position)]
    assert((entry ~= nil) == (position <= after), "a watch has skipped a change, or split a write")
  end
  watcher.cursor, run.journal.seen[key] = batch.cursor, math.max(run.journal.seen[key], after)
end

---Keeps a copy of a key's rows in `watcher.rows`, until it is stopped. It changes members and protocols, and pauses.
function M.watch(run, watcher)
  local rng, key = run.rng, watcher.key
  while not watcher.is_stopped do
    local floor, leaves = run.journal.seen[key], loop.now() + rng:between(0.1, 6)
    local options = { after = watcher.cursor, key = run.deployment.is_sharded and rng:chance(0.9) and key or nil }
    options.key = run.deployment.groups and key or options.key
    local follow = rng:chance(0.3) and protocols.watch_by_events or protocols.watch_by_client
    local err = follow(draw_hosts(run), key .. "/", options, function(batch)
      if not watcher.is_stopped then
        apply(run, watcher, batch, floor)
        return loop.now() < leaves
      end
    end)
    if err and err.code == "ECURSOR" then
      run.world:sometimes("a watcher's cursor is refused", true)
      watcher.cursor = nil
    end
    assert(not (err and err.code == "EHANDLER"), err and err.message)
    task.sleep(rng:pick { 0.02, 0.1, run.world.now < run.ends and 1 or 0.1 })
  end
end

return M
