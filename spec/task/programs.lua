-- Runs generated programs of tasks, and prints what each task observes, in the order in which that happens.
-- spec/task/reference_spec.lua compares the output of two releases, so this file uses only public functions.
--
--     lunode run spec/task/programs.lua real|simulated FROM TO
--
-- A real process reuses coroutines and timers, but its clock is not repeatable, so its time limits are either zero or
-- never reached. A simulated node reuses less, and has limits that expire in between.

local LIMITS = { real = { 0, 0, 1000 }, simulated = { 0, 0.01, 0.02, 0.05, 1000 } }

-- It has no upvalues, because a simulated node has its own modules.
local function run_program(seed, limits, write)
  local loop, task = require "lunode.loop", require "lunode.task"

  local MAX_TASKS, MAX_DEPTH = 24, 3
  local state = seed * 7919 + 1
  local function draw(count)
    state = (state * 6364136223846793005 + 1442695040888963407) & math.maxinteger
    return (state >> 33) % count + 1
  end
  local function pick(list)
    return list[draw(#list)]
  end
  local function limit()
    return draw(2) == 1 and pick(limits) or nil
  end

  -- Tracebacks have the frames of the scheduler, which differ.
  local function text_of(value)
    if type(value) == "table" and not getmetatable(value) then
      local parts = {}
      for i = 1, value.n or #value do
        parts[i] = text_of(value[i])
      end
      return "{" .. table.concat(parts, ", ") .. "}"
    end
    return (tostring(value):gsub("\nstack traceback:.*", ""):gsub("^%S*task%.lua:%d+:", "task.lua:"))
  end
  local function note(who, what, ...)
    write(("%d %s %s %s"):format(seed, who, what, text_of(table.pack(...))))
    return ...
  end

  local channels = { task.channel(), task.channel(1), task.channel(3) }
  local events, lock, condition = { task.event(), task.event() }, task.semaphore(draw(2)), task.condition()
  local tasks, sent, actions, names = {}, 0, {}, {}

  local function next_value()
    sent = sent + 1
    return sent % 7 ~= 0 and sent
  end

  -- Half of the choices fall on the newest tasks, so that several wait for the same one.
  local function some_task()
    return draw(2) == 1 and pick(tasks) or tasks[math.max(#tasks - draw(2) + 1, 1)]
  end
  local function some_objects()
    return { some_task(), draw(2) == 1 and pick(events) or some_task() }
  end

  local function block(who, depth)
    for _ = 1, depth <= MAX_DEPTH and draw(6) or 0 do
      local name = pick(names)
      note(who, name, actions[name](who, depth + 1))
    end
    return table.unpack({ who, false, depth }, 1, draw(4) - 1)
  end

  local function spawn()
    if #tasks < MAX_TASKS then
      tasks[#tasks + 1] = task.spawn(block, #tasks + 1, 1)
    end
    return #tasks
  end

  local function define(name, weight, action)
    actions[name] = action
    for _ = 1, weight do
      names[#names + 1] = name
    end
  end

  define("spawn", 6, spawn)
  define("join", 6, function() return some_task():join(limit()) end)
  define("wait_any", 4, function() return task.wait_any(some_objects(), limit()) end)
  define("wait_all", 2, function() return task.wait_all(some_objects(), limit()) end)
  define("cancel", 2, function(who) return some_task():cancel("by " .. who) end)
  define("status", 2, function() return some_task():status() end)
  define("yield", 5, function() return task.yield() end)
  define("sleep", 3, function() return task.sleep(limits[draw(#limits - 1)]) end)
  define("send", 8, function() return pick(channels):send(next_value(), limit()) end)
  define("receive", 8, function() return pick(channels):receive(limit()) end)
  define("try_send", 3, function() return pick(channels):try_send(next_value()) end)
  define("try_receive", 2, function() return pick(channels):try_receive() end)
  define("size", 1, function() return pick(channels):size(), pick(channels):is_closed() end)
  define("close", 1, function() return draw(3) == 1 and pick(channels):close() end)
  define("values", 1, function(who)
    for value in pick(channels):values() do
      note(who, "value", value)
    end
  end)
  define("resolve", 1, function(who) return pick(events):resolve(who) end)
  define("event", 1, function() return pick(events):wait(limit()) end)
  define("notify", 1, function() return condition:notify() end)
  define("condition", 1, function() return condition:wait(function() return sent % 3 == 0 end, limit()) end)
  define("lock", 2, function(who, depth)
    local permit <close> = lock:acquire(limit())
    return permit and block(who, depth)
  end)
  define("with_timeout", 4, function(who, depth) return task.with_timeout(pick(limits), block, who, depth) end)
  define("shield", 2, function(who, depth) return task.shield(limits[draw(#limits - 1)], block, who, depth) end)
  define("pcall", 4, function(who, depth) return pcall(block, who, depth) end)
  define("caught", 1, function(who) return pcall(task.with_timeout, 1000, error, "caught by " .. who, 0) end)
  define("error", 1, function(who) error(draw(2) == 1 and "raised by " .. who or { "table of " .. who }, 0) end)
  define("child", 1, function(who, depth)
    local child <close> = task.spawn(block, who .. "'s child", depth) -- luacheck: ignore 211
    return block(who, depth)
  end)
  define("cleanup", 2, function(who, depth)
    local _ <close> = setmetatable({}, { __close = function(_, err)
      note(who, "closes", err, task.shield(0, block, who, MAX_DEPTH))
    end })
    return block(who, depth)
  end)
  define("callback", 2, function(who)
    loop.defer(function()
      note(who .. "'s callback", "tries", pick(channels):try_send(next_value()))
      note(who .. "'s callback", "waits", pcall(channels[1].receive, channels[1]))
    end)
  end)
  define("unyieldable", 1, function()
    return pcall(string.gsub, "x", "x", function() return text_of(pick(channels):receive(limit())) end)
  end)
  define("coroutine", 1, function()
    return coroutine.resume(coroutine.create(function() return pick(channels):send(next_value()), nil end))
  end)
  define("misuse", 1, function()
    local value, seconds = pick { 1, false } or nil, pick { -1, "1", 0 / 0 }
    return pcall(function() return pick(channels):send(value, seconds), nil end)
  end)
  define("raw_yield", 1, function() return draw(4) == 1 and coroutine.yield() end)

  loop.on_error(function(text) note("loop", "reports", text) end)
  for _ = 1, 2 + draw(6) do
    spawn()
  end
  for _ = 1, 12 do
    task.sleep(limits[#limits - 1])
  end
  local ended = 0
  while ended < #tasks do -- a task may start others while it is cancelled
    ended = ended + 1
    note("main", "cancels", ended, tasks[ended]:status(), tasks[ended]:cancel())
    note("main", "joins", ended, pcall(tasks[ended].join, tasks[ended]))
  end
  for _ = 1, 12 do
    task.sleep(limits[#limits - 1])
  end
end

local mode, from, to = arg[1], math.tointeger(arg[2]), math.tointeger(arg[3])
local limits = LIMITS[mode]

local function run_all()
  for seed = from, to do
    run_program(seed, limits, print)
  end
end

if mode == "real" then
  require("lunode.task").run(run_all)
else
  local world = require("lunode.sim").new { seed = from }
  world:node("n", function() require("lunode.task").run(run_all) end)
  world:run(10 * (to - from + 1))
  io.write(world:get("n"):output())
end
