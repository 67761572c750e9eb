-- A key-value store with a primary and backups, on tcp_server, tcp_client and lunode.store.
--
--   lunode run examples/line_store.lua data1 127.0.0.1:7001 &
--   lunode run examples/line_store.lua data2 127.0.0.1:7002 127.0.0.1:7001 &
--   lunode run examples/line_store.lua data3 127.0.0.1:7003 127.0.0.1:7001 &
--   lunode repl -e 't = tcp "7001"' -e 't:send "SET a 1\n"' -e 't:line()'
--
-- A request is a line, and so is its reply:
--   SET key value → OK      GET key → VALUE value, or NONE      DEL key → OK      INFO → the role and the log's length
-- A backup sends "FOLLOW index epoch" for its last write, and receives each later one as "epoch line". Once it has
-- them all, it receives "ROUND number", and answers "ACK number".
--
-- A request is answered once a backup has confirmed that it follows this primary, and has all writes on its disk. There
-- is no election and no authentication, and the log is never truncated.
--
-- To replace a lost primary, ask all backups for INFO, and stop them. Start the one with the longest log without its
-- third argument, and point the others at it. A node whose log differs is refused, and needs an empty directory.

local loop = require "lunode.loop"
local store = require "lunode.store"
local task = require "lunode.task"
local tcp_client = require "lunode.tcp_client"
local tcp_server = require "lunode.tcp_server"

local MAX_LINE = 4096 -- bytes
local FIRST_RETRY, LAST_RETRY = 0.05, 1 -- seconds
local MAX_WAIT = 10 -- seconds without an ACK; otherwise clients that have left would use up the descriptors
local KEEPALIVE = { idle = 1, interval = 1, count = 3 } -- a host that loses power closes no connection

local dir, address, primary = ...
assert(address, "usage: lunode run line_store.lua DIR HOST:PORT [PRIMARY_HOST:PORT]")

local function split_address(text)
  local host, port = text:match "^(.+):(%d+)$"
  return assert(host, "expected HOST:PORT, got " .. text), tonumber(port)
end

local function exit(cause)
  io.stderr:write(cause, "\n")
  os.exit(1)
end

-- ---------------------------------------------------------------- the data and the log

local host, port = split_address(address)
local db = assert(store.open(dir)) -- output is sent once the writes before it are on disk

local last = tonumber(db:get "last" or 0) -- the index of the newest write

-- Each start of a primary has its own epoch. If two logs have the same epoch at an index, they are equal up to there.
local own_epoch = loop.random(1, math.maxinteger)

local function epoch_at(index)
  return db:get("epoch/" .. index) or "0"
end

local function parse(line)
  local command, key, value_start = line:match "^([^ ]*) ?([^ ]*) ?()"
  return command, key, line:sub(value_start)
end

local function append(epoch, line)
  local command, key, value = parse(line)
  db:put("last", tostring(last + 1)) -- first, because it raises an error if the disk is full
  last = last + 1
  db:put("log/" .. last, line)
  db:put("epoch/" .. last, epoch)
  if command == "SET" then
    db:put("key/" .. key, value)
  else
    db:delete("key/" .. key)
  end
end

-- ---------------------------------------------------------------- the primary

local backups = {} -- by connection: the index and the round that it was last sent, and whether its queue is full
local round, confirmed = 0, 0 -- each request starts a round, and an ACK confirms all rounds up to its own
local progress = task.event() -- resolves when `confirmed` grows

-- A backup has no queue but the log, so it catches up in constant memory.
local function send_log(conn, backup)
  while backup.index < last and not backup.is_full do
    backup.index = backup.index + 1
    backup.is_full = not conn:write { epoch_at(backup.index), " ", db:get("log/" .. backup.index), "\r\n" }
  end
  if backup.round < round and not backup.is_full then
    backup.round = round
    backup.is_full = not conn:write("ROUND " .. round .. "\n")
  end
end

-- Each returns its reply, and true if a backup must confirm that.
local handlers = {}

function handlers.GET(_, key)
  local value = db:get("key/" .. key)
  return value and "VALUE " .. value or "NONE", true -- the write may not be copied yet, or this primary be replaced
end

function handlers.SET(_, _, line)
  local ok, err = pcall(append, own_epoch, line)
  if not ok then return "ERR " .. tostring(err) end -- the disk is full
  return "OK", true
end

handlers.DEL = handlers.SET

function handlers.INFO()
  return (primary and "backup " or "primary ") .. last
end

function handlers.ACK(conn, word)
  local number = math.tointeger(tonumber(word))
  if not (number and backups[conn] and number <= backups[conn].round) then return conn:close() end
  if number > confirmed then
    local reached = progress
    confirmed, progress = number, task.event()
    reached:resolve(true)
  end
end

function handlers.FOLLOW(conn, word, line)
  local index, epoch = math.tointeger(tonumber(word)), select(3, parse(line))
  if not index or index < 0 or index > last then return "ERR the primary's log has no such index" end
  if epoch ~= epoch_at(index) then return "ERR the primary's log has other writes" end
  backups[conn] = { index = index, round = 0, is_full = false }
end

local function execute(conn, line)
  local command, key = parse(line)
  if not handlers[command] then return "ERR unknown command" end
  if command ~= "INFO" and primary then return "ERR the primary is " .. primary end
  if command ~= "INFO" and key == "" then return "ERR an argument is missing" end
  return handlers[command](conn, key, line)
end

local function answer(conn, lines)
  local replies, needed = {}, 0
  for i, line in ipairs(lines) do
    if line:find "^POST /" then return conn:close() end -- any web page can send one, with commands in its body
    local reply, needs_backup = execute(conn, line)
    replies[i] = reply
    if needs_backup then
      round = round + 1
      needed = round
    end
  end
  for other, backup in pairs(backups) do send_log(other, backup) end
  while confirmed < needed do
    if not progress:wait(MAX_WAIT) then return conn:close() end -- the outcome is unknown
  end
  return replies
end

assert(tcp_server.listen(host, port, {
  decoder = "line", max_line = MAX_LINE, keepalive = KEEPALIVE,
  on_message = task.handler(answer, { batch = 256 }),
  on_writable = function(conn)
    if not backups[conn] then return end
    backups[conn].is_full = false
    send_log(conn, backups[conn])
  end,
  on_close = function(conn)
    backups[conn] = nil
  end,
}))

-- ---------------------------------------------------------------- a backup

local function follow(delay)
  local primary_host, primary_port = split_address(primary)
  tcp_client.connect(primary_host, primary_port, { -- returns at once
    decoder = "line", max_line = 2 * MAX_LINE, connect_timeout = 2, keepalive = KEEPALIVE, user_timeout = 4,
    on_connect = function(conn, err)
      if err then return end -- on_close follows
      delay = FIRST_RETRY
      conn:write(("FOLLOW %d %s\n"):format(last, epoch_at(last)))
    end,
    on_message = function(_, line)
      local word, rest_start = line:match "^([^ ]*) ?()"
      if word == "ERR" then exit(line) end
      if word == "ROUND" then return "ACK " .. line:sub(rest_start) end -- sent after the group commit
      append(word, line:sub(rest_start))
    end,
    on_close = function()
      loop.timer(delay, function() follow(math.min(2 * delay, LAST_RETRY)) end)
    end,
  })
end

if primary then follow(FIRST_RETRY) end
print("listening on " .. address)
