-- The service of the workload. Each key has a journal, and every write appends an entry with its caller's token. The
-- journal is therefore the order in which the calls took effect, and journal.lua checks all replies against it.
--
--   K/head       the number of entries          K/lease/SLOT   a token, until it expires     K.timed/TOKEN  a call's id
--   K/log/N      an entry                       K/queue/N      a token for `pop`             K.seal         "sound"
--   K/brief/...  rows that only expire    K.marked       the first position with a mark
--
-- If the release has tables, each write also changes the table `marks`, whose records follow from the journal's length.
-- Even versions have two more indexes, so each reload adds or removes them.

local http = require "lunode.http"
local loop = require "lunode.loop"
local service = require "lunode.service"
local task = require "lunode.task"

local RELEASE = { version = 1, sharded = false } -- deployment.lua replaces this line
local FAILS = false -- operator.lua replaces this with "early" or "late"
local KEYS, NEXT_KEY = { "a", "b", "c" }, { a = "b", b = "c", c = "a" }
local VERSION = RELEASE.version

assert(VERSION < (tonumber(os.getenv "LACKS_SETTING_OF") or math.huge), "a setting of this version is missing")

local block = _ENV.block -- from deployment.lua: lets virtual time pass
local node -- from `serve`

-- Takes this many time slices. The loop is longer than the runner's interval between two checks of its clock.
local function work(slices)
  for _ = 1, tonumber(slices) or 0 do
    block(0.011)
    for _ = 1, 250 do end -- luacheck: ignore
  end
end

local function milliseconds(ctx)
  return math.floor(ctx.now * 1000 + 0.5)
end

local function log_row(key, n)
  return ("%s/log/%05d"):format(key, n)
end

local function last_entry(ctx, key)
  local n = ctx.store:get(key .. "/head") or 0
  local entry = n > 0 and ctx.store:get(log_row(key, n)) or { token = "", version = VERSION }
  assert(entry.version == VERSION, "an operation has read a row of another version")
  return n, entry.token
end

local function leases(ctx, key)
  local tokens = {}
  for _, token in ctx.store:scan_prefix(key .. "/lease/") do
    tokens[#tokens + 1] = token
  end
  return table.concat(tokens, " ")
end

local MARKS = 12 -- of a key; the next one replaces the oldest
local TABLES = { marks = {
  fields = { key = "string", n = "integer", rank = "number" },
  unique = { by_n = { "key", "n" }, added = VERSION % 2 == 0 and { "n", "key" } or nil },
  index = { by_rank = VERSION % 2 == 0 and { "key", "rank" } or nil },
} }

-- Entries of format 1 have no tables.
local function marks_of(ctx)
  return RELEASE.has_tables and pcall(function() return ctx.tables.marks end) and ctx.tables.marks
end

local function mark(ctx, key, n)
  local marks, id = marks_of(ctx), key .. n % MARKS
  if marks and n % 5 == 0 then
    marks:delete(id)
  elseif marks and not marks:update(id, { n = n, rank = 2.5 - n }) then
    marks:insert { id = id, key = key, n = n, rank = 2.5 - n }
  end
  if marks and not ctx.store:get(key .. ".marked") then
    ctx.store:put(key .. ".marked", n)
  end
end

local function check_marks(ctx, key, last)
  local marks, expected, first = marks_of(ctx), {}, ctx.store:get(key .. ".marked")
  for n = math.max(first or last + 1, last - MARKS + 1), last do
    expected[#expected + 1] = n % 5 ~= 0 and n or nil
  end
  local index = TABLES.marks.index.by_rank and "by_rank" or "by_n"
  local ok, err = pcall(function()
    local found, options = {}, { where = { key }, limit = 5, reverse = index == "by_rank" }
    repeat
      local page = marks:page(index, options)
      for _, record in ipairs(page.records) do
        found[#found + 1] = record.n
      end
      options.after = page.cursor
    until not page.cursor
    assert(table.concat(found, " ") == table.concat(expected, " "), "an index differs from the journal")
  end)
  return marks and not ok and err.code ~= "EAGAIN" and error(err, 0)
end

-- Reads and writes reply alike: position, token, time, detail, seal.
local function append(ctx, key, token, kind, detail, slices)
  local n, previous = last_entry(ctx, key)
  local entry = {
    token = token, previous = previous, kind = kind, detail = detail or "", time = milliseconds(ctx), id = ctx:id(),
    version = VERSION, leases = leases(ctx, key), seal = ctx.store:get(key .. ".seal") or "sound",
  }
  ctx.store:put(log_row(key, n + 1), entry)
  mark(ctx, key, n + 1)
  if n % 4 == 0 then -- on the leader's pending rows
    check_marks(ctx, key, n + 1)
  end
  work(slices)
  ctx.store:put(key .. "/head", n + 1)
  if n == 0 then
    ctx.store:put(key .. ".seal", "sound")
  end
  return { n + 1, token, entry.time, entry.detail, entry.seal }
end

local function observe(ctx, key, detail, slices)
  local n, token = last_entry(ctx, key)
  work(slices)
  assert(last_entry(ctx, key) == n, "the rows have changed during a read")
  check_marks(ctx, key, n)
  return { n, token, milliseconds(ctx), detail, ctx.store:get(key .. ".seal") or "sound" }
end

local function each_key(ctx)
  if RELEASE.sharded then
    local step = ctx:keys()
    return function()
      local key
      repeat
        key = step()
      until not key or #key == 1 -- the others are those of `shadow`
      return key
    end
  end
  local i = 0
  return function()
    i = i + 1
    return KEYS[i]
  end
end

local write, read, private = {}, {}, {}

function write.append(ctx, key, token, slices, bytes)
  ctx.store:put(key .. "/blob", tonumber(bytes) and ("."):rep(tonumber(bytes)))
  return append(ctx, key, token, "append", "", slices)
end

function write.refuse(ctx, key, token, slices)
  ctx:after(0, "fire", { key, token })
  ctx:send("credit", { NEXT_KEY[key], token, key, "ok" }, { queue = "out" })
  append(ctx, key, token, "refuse", "", slices)
  return nil, { code = "EDECLINED", message = "it always fails, also with " .. service.settings.token, token = token }
end

-- The key is like "of {a}". If it shared the rows of "a", this would break that journal.
function write.shadow(ctx, key)
  local row = key:match "{(.)}" .. "/head"
  local count = RELEASE.sharded and (ctx.store:get(row) or 0) + 1 or nil
  return count and ctx.store:put(row, count) or count
end

-- The brief rows expire one after the other, so that expiries meet whatever else happens. Only watchers check them.
function write.lease(ctx, key, token, slot, ttl, brief_rows)
  local result = append(ctx, key, token, "lease", slot .. " " .. ttl)
  ctx.store:put(key .. "/lease/" .. slot, token, ttl / 1000)
  for i = 1, tonumber(brief_rows) do
    ctx.store:put(("%s/brief/%s/%d"):format(key, token, i), true, ttl / 1000 + i * 0.3)
  end
  return result
end

function write.schedule(ctx, key, token, delay, slices, mode)
  ctx.store:put(key .. ".timed/" .. token, ctx:after(delay / 1000, "fire", { key, token, slices, mode }))
  return append(ctx, key, token, "schedule", delay)
end

-- A call that declines is kept as failed, until it is retried or cancelled.
function write.fire(ctx, key, token, slices, mode)
  ctx.store:delete(key .. ".timed/" .. token)
  local result = append(ctx, key, token .. "!", "fire", token, slices)
  if mode == "declines" and result[1] % 2 == 0 then
    return nil, "not now", "EDECLINED"
  end
  return result
end

function write.cancel(ctx, key, token)
  local row, id = ctx.store:scan_prefix(key .. ".timed/")()
  if row then
    assert(ctx:cancel(id), "a call that has not run is not pending")
    ctx.store:delete(row)
  end
  return append(ctx, key, token, "cancel", row and row:match "[^/]*$")
end

function write.notify(ctx, key, token, delay, mode)
  local attempts = mode == "declines" and 1 or nil -- then it is kept as failed
  ctx:effect("deliver", { key, token, delay, mode }, { done = "delivered", timeout = 2, attempts = attempts })
  return append(ctx, key, token, "notify", NEXT_KEY[key])
end

function write.delivered(ctx, key, token, _, _, position)
  return append(ctx, key, token .. "!", "delivered", token .. " " .. position)
end

-- Ends with `credited` or `returned`. Those of one queue end in order.
function write.transfer(ctx, key, token, mode, queue)
  ctx:send("credit", { NEXT_KEY[key], token, key, mode },
    { done = "credited", failed = "returned", attempts = 2, timeout = 2, queue = queue == "out" and queue or nil })
  return append(ctx, key, token, "transfer", queue)
end

-- The outcome depends on when it runs, so an attempt that is repeated after a failure may succeed.
function private.credit(ctx, key, token, _, mode)
  local position = append(ctx, key, token .. "+", "credit", token)[1]
  if mode == "declines" and position % 2 == 0 then
    return false, "not now", "EDECLINED"
  elseif mode == "crashes" and position % 2 == 0 then
    return ctx:wait(key, 1) -- a Lua error would fail the run
  end
  return position
end

function private.credited(ctx, _, token, key, _, position)
  append(ctx, key, token .. "!", "credited", token .. " " .. position)
end

function private.returned(ctx, _, token, key, mode, err)
  append(ctx, key, token .. "!", "returned", ("%s %s %s"):format(token, mode, err.code))
end

-- Ends with `posted` or `returned`.
function write.post(ctx, key, token, mode, queue)
  for _ = 1, mode == "slow" and queue ~= "out" and 2 or 0 do -- so that the lane is full
    ctx:effect("post", { queue, token, key, mode }, { rate = 20, concurrency = 2 })
  end
  ctx:effect("post", { queue, token, key, mode }, {
    done = "posted", failed = "returned", attempts = mode == "fails" and 1 or 9, rate = 20,
    queue = queue == "out" and queue or nil, concurrency = queue ~= "out" and 2 or nil,
  })
  return append(ctx, key, token, "post", queue)
end

function private.posted(ctx, _, token, key, _, violation)
  append(ctx, key, token .. "!", "posted", token .. " " .. violation)
end

function private.chime(ctx, time)
  for key in each_key(ctx) do
    append(ctx, key, "chime " .. ctx:id(), "chime", tostring(time))
  end
end

function write.push(ctx, key, token)
  local result = append(ctx, key, token, "push")
  ctx.store:put(("%s/queue/%05d"):format(key, result[1]), token)
  return result
end

function write.pop(ctx, key, token, timeout)
  local row, pushed = ctx.store:scan_prefix(key .. "/queue/")()
  local result = append(ctx, key, token, "pop", pushed) -- a wait undoes it
  if not row then
    return ctx:wait(key .. "/queue/", timeout / 1000)
  end
  ctx.store:delete(row)
  return result
end

function write.tick(ctx)
  for key in each_key(ctx) do
    append(ctx, key, "tick " .. ctx:id(), "tick")
  end
end

function read.peek(ctx, key, slices)
  return observe(ctx, key, leases(ctx, key), slices)
end

function read.await(ctx, key, position, timeout)
  if last_entry(ctx, key) < tonumber(position) then
    return ctx:wait(key .. "/head", timeout / 1000)
  end
  return observe(ctx, key, "")
end

function read.dump(ctx, key)
  local rows = {}
  for row, value in ctx.store:scan_prefix(key .. "/") do
    rows[row] = value
  end
  return rows
end

-- Has no key, so it runs in each group.
function read.survey(ctx)
  local replies = {}
  for key in each_key(ctx) do
    replies[key] = observe(ctx, key, leases(ctx, key))
  end
  return replies
end

local function convert(row, value, from)
  if row:find "^./log/" then
    assert(value.version == from, "a row is migrated twice, or has missed a migration")
    value.version = VERSION
  end
  return value
end

local function migrate(ctx, from)
  if RELEASE.is_resharding then
    for row, value, ttl in ctx.store:scan() do
      local key = row:match "^marks/(.)" or row:sub(1, 1)
      ctx:at(key):put(row, row:find "seal$" and "sound" or convert(row, value, from), ttl)
    end
    return
  end
  for key in each_key(ctx) do
    for row, value in ctx.store:scan_prefix(key .. "/log/") do
      ctx.store:put(row, convert(row, value, from))
    end
    work(RELEASE.slices)
  end
end

local function check(ctx)
  local problems = {}
  for key in each_key(ctx) do
    local count = 0
    for _ in ctx.store:scan_prefix(key .. "/log/") do
      count = count + 1
    end
    problems[#problems + 1] = count ~= last_entry(ctx, key) and "the journal of " .. key .. " has a gap" or nil
  end
  return problems
end

-- Any call may have a list as a further argument. The operation empties it, which a second run must not notice.
local function consuming(handler)
  return function(ctx, ...)
    local args = { ... }
    if type(args[#args]) == "table" then
      assert(table.remove(table.remove(args)) == "unused", "an operation got arguments that it had changed")
    end
    return handler(ctx, table.unpack(args))
  end
end

local lanes, retry_at = {}, {} -- what the effect `post` has seen on this member, by term

-- Returns which of its limits the scheduler has violated, if any.
local function post(id, queue, _, key, mode)
  local member = node and node.member
  if not member or mode == "fails" then
    return nil, { code = "EPOST", message = "it is refused", retry_after = 0.5 }
  end
  local term = member.driver:term()
  local name = term .. (queue == "out" and key or "")
  local lane = lanes[name] or { running = 0 }
  lanes[name], lane.running, lane[#lane + 1] = lane, lane.running + 1, loop.now()
  local _ <close> = setmetatable({}, { __close = function() lane.running = lane.running - 1 end })
  local has_stayed = not member.groups -- an attempt may be repeated at once when its slot returns
  -- One start may be late, as the member may pause before it.
  lane.violation = lane.violation or #lane > 2 and lane[#lane] - lane[#lane - 2] < 0.045 and "rate"
    or lane.running > (queue == "out" and 1 or 2) and "concurrency"
    or has_stayed and member.machine:now() < (retry_at[term .. id] or 0) and "retry_after"
  if mode == "later" and not retry_at[id] then
    retry_at[id], retry_at[term .. id] = true, member.machine:now() + 1100
    return nil, { retry_after = 1.2 }
  end
  task.sleep(mode == "slow" and 0.3 or 0)
  return lane.violation or "none"
end

local keys = { credit = 1, credited = 3, returned = 3, posted = 3 }
for _, operations in ipairs { write, read } do
  for name, handler in pairs(operations) do
    operations[name] = consuming(handler)
    keys[name] = name ~= "tick" and name ~= "survey" and 1 or nil
  end
end

return service.define {
  name = "ledger", version = VERSION, sharded = RELEASE.sharded, keys = keys, write = write, read = read, check = check,
  watch = { "a/", "b/", "c/" }, private = private,
  timers = { tick = 1.3, chime = { cron = "* * * * *" } }, tables = RELEASE.has_tables and TABLES or nil,
  migrate = not RELEASE.is_online and migrate or nil, migrate_row = RELEASE.is_online and convert or nil,
  settings = { token = service.secret, generation = 0 },
  serve = function(own)
    node = own
    if FAILS == "late" then
      task.sleep(0)
    end
    assert(http.listen("0.0.0.0:81", { ["GET /"] = function() return tostring(service.settings.generation) end }))
    assert(not FAILS, "this serve fails")
  end,
  effects = {
    post = post,
    -- Runs at least once; its idempotency key makes the write to the other key take effect once.
    deliver = function(id, key, token, delay, mode)
      task.sleep(delay / 1000)
      if not node then
        return nil, "the member does not serve yet"
      end
      local result, err = node:call("append", { NEXT_KEY[key], token .. "+" }, { key = id })
      if mode == "declines" and loop.now() * 1000 % 2 < 1 then
        return nil, "the reply is lost"
      end
      return result and result[1], err
    end,
  },
}
