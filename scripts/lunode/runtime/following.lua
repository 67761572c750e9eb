-- Gives the entries of a node's log to somebody who keeps a copy of them (`lunode backup --continuous`), as they are
-- written. The log keeps what is under way, within limits: whoever comes too late begins with a new copy of the data.
--
-- A member of a cluster gives what is committed, in a form without terms: so do all members, with the same indexes, and
-- what has followed one of them can go on with another.
--
-- Between the entries go watermarks: "you now have every write that was acknowledged before this time". A member sends
-- one only after a linearizable read, so the watermarks of a partitioned member stop.
local buggify = require "lunode.buggify"
local loop = require "lunode.loop"
local readiness = require "lunode.runtime.readiness"
local task = require "lunode.task"

local M = {}

---What can be followed.
---@class lunode.node.followed
---@field driver? lunode.raft.driver  of a member
---@field log fun(): lunode.log_handle
---@field last fun(): integer  index of the last entry that counts
---@field releases? fun(): lunode.node.release_store?  another table after each deploy
---@field retain? fun(index: integer, seconds: number)  keeps the log behind it for so long
---@field holds? table<table, { index: integer, ends: number }>  by the connection of each follower
---@field translate? fun(entry: lunode.log_entry, time: integer): table, integer  how a follower has an entry, and its
---  time; given that of the entry before

M.HEAD = 16 -- bytes at the start of an entry that no other one has: see lunode.replica
M.FRAME = ">I8I1I4" -- index, type and length of an entry, in front of its bytes; index 0: a sign of life
M.WATERMARK = ">i8" -- the bytes of a sign of life, if it has any: milliseconds since the epoch

local PIECE = buggify.value("follower chunk", 64 << 10, 50) -- bytes of a chunk
local TURN = buggify.value("follower read", 1 << 20, 1, 300) -- bytes that are read at once
local LOOK = 0.1 -- seconds between looks at the log
local SIGN = 5 -- seconds
local WATERMARKS = 0.5 -- seconds between watermarks
local CONFIRM = 5 -- seconds that a copy waits for a member to catch up
local CONFIRM_RETRY = 0.1 -- seconds

-- What was sent so long ago, in seconds, has arrived, or never will.
local ARRIVAL = 10

local COPY = 4 * 3600 -- seconds that a copy of the data may take
local AWAY = 300 -- seconds for which the log is kept for somebody who has left
local REMEMBERED = 86400 -- seconds
local LONGEST = 3600 -- seconds of a stream: the follower opens another one

local function refuse(code, text, ...)
  error({ code = code, message = text:format(...) }, 0)
end

-- Keeps the log for the slowest follower. A new connection replaces the closed ones, because it is usually the same
-- follower, and a backup that keeps failing must not accumulate holds.
local function retain(source, conn, index, seconds)
  if not source.retain then -- the log of a member is kept for others in any case
    return
  end
  local holds, now, first = source.holds or {}, loop.now(), source.log():first()
  local is_new = not holds[conn]
  source.holds, holds[conn] = holds, { index = index, ends = now + seconds }
  for other, hold in pairs(holds) do -- the result does not depend on the order
    if hold.ends < now or hold.index + 1 < first or is_new and other.closed then
      holds[other] = nil
    else
      index, seconds = math.min(index, hold.index), math.max(seconds, hold.ends - now)
    end
  end
  source.retain(index, seconds)
end

-- Some entries behind an index; `time` is that of the entry before.
local function read(source, index, time)
  local entries, err, code = source.log():read(index + 1, source.last(), TURN)
  if not entries then
    refuse(code == "ERANGE" and "ESTALE" or code, "%s", err)
  elseif source.translate then
    for i, entry in ipairs(entries) do
      entries[i], time = source.translate(entry, time)
    end
  end
  return entries, time
end

-- Whether the follower's last entry is the log's, too: a power cut may have taken the end of ours.
local function check(source, index, head, time)
  -- After a crash, a member applies the end of its log again only once a leader has confirmed it.
  if source.driver and index > source.last() and not readiness.confirm(source.driver, CONFIRM) then
    refuse("ENOLEADER", "the member has not caught up with the backup, which ends at entry %d", index)
  end
  local first, last = source.log():first(), source.last()
  local known = index >= first and index <= last and read(source, index - 1, time)
  if index > last or index < first - 1 or known and head ~= "" and known[1].payload:sub(1, M.HEAD) ~= head then
    refuse("ESTALE", "the log has entries %d to %d, which do not continue the backup", first, last)
  end
end

local function encode(entries)
  local parts = {}
  for _, entry in ipairs(entries) do
    parts[#parts + 1] = string.pack(M.FRAME, entry.index, entry.type, #entry.payload)
    parts[#parts + 1] = entry.payload
  end
  return table.concat(parts)
end

local function now_ms()
  return math.floor(loop.time() * 1000)
end

---Keeps the log, for a copy of the data that is about to be made.
---@param source lunode.node.followed
---@param ctx lunode.rpc.context
---@param index? integer  keep the entries after this one (default: from now on)
---@return integer index  of the last entry
function M.retain(source, ctx, index)
  local last = source.last()
  retain(source, ctx.conn, math.type(index) == "integer" and math.min(index, last) or last, COPY)
  return last
end

-- An attempt fails at once during an election, which must not fail a backup.
local function catch_up(driver)
  local deadline = loop.now() + CONFIRM
  while not readiness.confirm(driver, math.max(deadline - loop.now(), CONFIRM_RETRY)) do
    if driver.closed or loop.now() + CONFIRM_RETRY >= deadline then
      return false
    end
    task.sleep(CONFIRM_RETRY)
  end
  return true
end

---Makes a backup once the node has every acknowledged write. Runs in a task.
---@param runtime lunode.node.runtime
---@param ... any  as for `copies:serve`
---@return table result  with every write before `complete_to`, in milliseconds since the epoch. If it `is_stale`, the
---  member is partitioned or behind, and that is the time of its last entry
function M.backup(runtime, ...)
  local time, driver = now_ms(), runtime.driver
  local is_stale = driver ~= nil and not catch_up(driver)
  -- It has lost its state, or has it only in its log. Before the first election there is no state to lose.
  if driver and is_stale and driver.applied == 0 and driver:term() > 0 then
    error({ code = "ENOLEADER", message = "this member has applied no entry and cannot catch up with a leader, so the "
      .. "copy would be empty; back up another member, or start the others" }, 0)
  end
  time = is_stale and driver.time or time
  local result = runtime:backups():serve(...)
  result.complete_to, result.is_stale = time, is_stale
  result.is_diverged = runtime.health:is_diverged()
  return result
end

---@param runtime lunode.node.runtime
---@param translate? fun(entry: lunode.log_entry, time: integer): table, integer  for a replicated log
---@return lunode.node.followed
function M.source(runtime, translate)
  local driver, log = runtime.driver, runtime:log()
  return {
    driver = driver, translate = translate, log = function() return log end,
    last = function() return driver and driver.applied or log:last() end,
    releases = function() return runtime.releases and runtime.releases.store end,
    retain = not driver and function(...) runtime.replica:retain(...) end or nil,
  }
end

---Identifies the entry that a copy ends with, so that `follow` can tell this log from that of another node.
---@param source lunode.node.followed
---@param index integer
---@return string head  zeros if the log no longer has the entry
function M.head(source, index)
  local has_entry = index >= source.log():first() and index <= source.last()
  return has_entry and read(source, index - 1, 0)[1].payload:sub(1, M.HEAD) or ("\0"):rep(M.HEAD)
end

---Records what a continuous backup has on its disk, for the page and the metrics. A healthy backup must not hide one
---that is stuck or has stopped, so a backup counts for a day after its last report.
---@param spans table<string, table>  of all backups
---@param backup string  its name
---@param since integer  milliseconds since the epoch
---@param to integer
---@return { since: number, to: number }  of the backup that is furthest behind, in seconds
function M.slowest(spans, backup, since, to)
  if math.type(since) ~= "integer" or math.type(to) ~= "integer" or type(backup) ~= "string" then
    refuse("EINVAL", "backed_up: two times in milliseconds and a name are needed")
  end
  local slowest = { since = since / 1000, to = to / 1000, at = loop.now() }
  spans[backup] = slowest
  for other, span in pairs(spans) do -- only the span that ends first is used
    if span.at < loop.now() - REMEMBERED then
      spans[other] = nil
    elseif span.to < slowest.to then
      slowest = span
    end
  end
  return { since = slowest.since, to = slowest.to }
end

-- Returns a function that is called with the index of the last entry sent, and returns the watermark that is due or "".
local function watermarks(source)
  local due, confirmed = 0, nil
  return function(sent)
    if loop.now() >= due then
      local time = now_ms()
      local function on_read(ok)
        confirmed = ok and { time = time, index = source.last() } or nil
        due = ok and math.huge or loop.now() + WATERMARKS
      end
      due = math.huge
      if source.driver then
        source.driver:read_index(on_read)
      else
        on_read(true)
      end
    end
    if not confirmed or sent < confirmed.index then
      return ""
    end
    local payload = string.pack(M.WATERMARK, confirmed.time)
    due, confirmed = loop.now() + WATERMARKS, nil
    return string.pack(M.FRAME, 0, 0, #payload) .. payload
  end
end

---Sends all behind an entry, and goes on as long as the caller is there, or for an hour.
---@param source lunode.node.followed
---@param ctx lunode.rpc.context
---@param index integer
---@param head string  the first bytes of that entry; "": it is not known
function M.follow(source, ctx, index, head)
  if math.type(index) ~= "integer" or type(head) ~= "string" then
    refuse("EINVAL", "follow: an index and the header of its entry are needed")
  end
  local time = #head == M.HEAD and string.unpack(">i8", head) or 0
  check(source, index, head, time)
  local sent, arrived, under_way, due, told = index, index, index, loop.now() + ARRIVAL, loop.now()
  local ends, watermark = loop.now() + LONGEST, watermarks(source)
  local releases
  while loop.now() < ends do
    if loop.now() >= due then
      arrived, under_way, due = under_way, sent, loop.now() + ARRIVAL
    end
    retain(source, ctx.conn, arrived, AWAY)
    local bytes = ""
    if source.last() > sent then
      local entries
      entries, time = read(source, sent, time)
      bytes, sent = encode(entries), entries[#entries].index
    end
    bytes = bytes .. watermark(sent)
    -- The follower asks for the release at each sign of life, so it knows of a deploy before it has a later entry.
    local previous = releases
    releases = source.releases and source.releases()
    if releases ~= previous or bytes == "" and loop.now() > told + SIGN then
      bytes = string.pack(M.FRAME, 0, 0, 0) .. bytes
    end
    for at = 1, #bytes, PIECE do
      ctx:send(bytes:sub(at, at + PIECE - 1))
      told = loop.now()
    end
    task.sleep(bytes == "" and LOOK or 0)
  end
end

return M
