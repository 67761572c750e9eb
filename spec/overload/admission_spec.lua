-- The estimates behind a queue's refusals.

local admission = require "lunode.rpc.admission"
local loop = require "lunode.loop"

local TIMEOUT = 1000 -- seconds; the time that a test takes is negligible beside it

local queue
before_each(function() queue = admission.new() end)

local function record(name, seconds, family)
  local started = loop.clock() - seconds
  queue:note(name, started, started, nil, family)
end

it("a call that is shorter of time than recent ones took is refused only after a miss", function()
  record("slow", 300)
  assert.is_false(queue:is_too_late("slow", 200, TIMEOUT))
  queue:miss(TIMEOUT)
  assert.is_true(queue:is_too_late("slow", 200, TIMEOUT))
  assert.is_false(queue:is_too_late("slow", 500, TIMEOUT))
end)

it("only the first call of a new name is judged by its family", function()
  record("GET /slow", 300, "GET")
  queue:miss(TIMEOUT)
  assert.is_true(queue:is_too_late("GET /new", 200, TIMEOUT, nil, "GET"))
  assert.is_false(queue:is_too_late("GET /new", 200, TIMEOUT, nil, "GET"))
end)

it("names that callers choose do not accumulate", function()
  record("slow", 300)
  for i = 1, 255 do record("name " .. i, 0) end
  queue:miss(TIMEOUT)
  assert.is_true(queue:is_too_late("slow", 200, TIMEOUT))
  record("one more", 0)
  assert.is_false(queue:is_too_late("slow", 200, TIMEOUT))
end)

it("a call without a deadline is never due", function()
  assert.is_false(admission.is_due(0, math.huge))
end)
