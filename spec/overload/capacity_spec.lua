-- Offers each queue less and more than its capacity, and compares the results with the table in the manual.

local queues = require "spec.overload.queues"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

local CAPACITY, TIMEOUT = queues.CAPACITY, queues.TIMEOUT
local WARM_UP = 6 -- seconds, for elections
local LOW = 0.5 -- of the capacity
local TOLERANCE = 10 -- percentage points by which a change of the simulation may move a published figure

-- Calls arrive at random intervals, whether or not earlier ones have ended. After `seconds` the load falls to LOW.
local function offer(connect, load, seconds, tally)
  local loop, task = require "lunode.loop", require "lunode.task"
  local function perform(call, at)
    local began = loop.now()
    local ok, is_definite = call()
    if at < seconds then
      local outcome = ok and "done" or is_definite and "definite" or "unknown"
      tally[outcome] = tally[outcome] + 1
    elseif at > seconds + TIMEOUT then
      tally.latency = math.max(tally.latency or 0, ok and loop.now() - began or math.huge)
    end
  end
  task.spawn(function()
    task.sleep(WARM_UP)
    local call, began, at = connect(), loop.now(), 0
    while at < seconds + 2 * TIMEOUT do
      task.spawn(perform, call, at)
      task.sleep(loop.random(500, 1500) / 1000 / CAPACITY / (at < seconds and load or LOW))
      at = loop.now() - began
    end
  end)
end

local function heap()
  collectgarbage()
  collectgarbage() -- what finalizers have released
  return collectgarbage "count"
end

local function measure(queue, load, seconds)
  local world, tally = sim.new { seed = 1, trace = 0 }, { done = 0, definite = 0, unknown = 0 }
  world:node("client", offer, { queue.open(world), load, seconds, tally }, queue.client)
  world:run(WARM_UP + seconds / 2)
  local before = heap()
  world:run(seconds / 2)
  tally.growth = heap() - before
  world:run(4 * TIMEOUT)
  tally.failed = tally.definite + tally.unknown
  tally.percent = 100 * math.min(1, tally.done / (load < 1 and tally.done + tally.failed or CAPACITY * seconds))
  return tally
end

local function assert_published(queue, figures)
  local start = ("| %s | %s |"):format(queue.name, queue.limit)
  local measured = start .. (" %.0f %% |"):rep(#figures):format(table.unpack(figures))
  local page = assert(tmp.read "docs/guide/overload.md")
  local _, last = page:find(start, 1, true)
  local published = page:match("^[^\n]*", assert(last, "docs/guide/overload.md lacks the row " .. measured) + 1)
  local next_figure = published:gmatch "%d+"
  for _, figure in ipairs(figures) do
    assert(math.abs(figure - next_figure()) <= TOLERANCE, "docs/guide/overload.md should have the row " .. measured)
  end
end

describe("a queue keeps 80 % of its capacity, bounds its memory, and recovers within a timeout:", function()
  for _, queue in ipairs(queues.list) do
    it(queue.name, function()
      -- At 1.1, a queue needs ten timeouts to become as long as one.
      local low, high, extreme = measure(queue, LOW, 4), measure(queue, 1.1, 20), measure(queue, 3, 16)
      assert.equal(0, low.failed)
      for _, tally in ipairs { high, extreme } do
        assert.is_true(tally.percent >= 80, tally.percent .. " % of the capacity")
        assert.is_true(tally.latency < low.latency + TIMEOUT / 2, "a later call took " .. tally.latency .. " s")
      end
      -- Both have completed as many calls, so a difference is memory for the 300 further ones that have failed.
      assert.is_true(extreme.growth < math.max(high.growth, 0) + 300, extreme.growth .. " KiB of growth")
      assert_published(queue, { low.percent, high.percent, extreme.percent, 100 * extreme.definite / extreme.failed })
    end)
  end
end)
