-- A key-value store with a primary and backups, on only tcp_server, tcp_client and lunode.store.
--
--   lunode run examples/line_store.lua data1 127.0.0.1:7001 &
--   lunode run examples/line_store.lua data2 127.0.0.1:7002 127.0.0.1:7001 &
--   lunode run examples/line_store.lua data3 127.0.0.1:7003 127.0.0.1:7001 &
--   lunode repl -e 't = tcp "7001"' -e 't:send "SET a 1\n"' -e 't:line()'
--
-- A request is a line, and so is its reply:
--   SET key value → OK      GET key → VALUE value, or NONE      DEL key → OK      INFO → the role and the log's length
-- A backup sends "FOLLOW index", receives the writes after that index, and confirms them with "ACK index".
--
-- A write is acknowledged once it is on the disks of the primary and of one backup. There is no election and no
-- authentication, and the log is never truncated. docs/guide/tutorial-server.md explains the code.

local loop = require "lunode.loop"
local store = require "lunode.store"
local tcp_client = require "lunode.tcp_client"
local tcp_server = require "lunode.tcp_server"

local MAX_LINE = 4096 -- bytes
local FIRST_RETRY, LAST_RETRY = 0.05, 1 -- seconds
local KEEPALIVE = { idle = 1, interval = 1, count = 3 } -- a host that loses power closes no connection

local dir, address, primary = ...
assert(address, "usage: lunode run line_store.lua DIR HOST:PORT [PRIMARY_HOST:PORT]")

local function split_address(text)
  local host, port = text:match "^(.+):(%d+)$"
  return assert(host, "expected HOST:PORT, got " .. text), tonumber(port)
end

-- ---------------------------------------------------------------- the data and the log

-- After a disk error, only a restart shows what the disk holds. Exiting also drops the unsent replies.
local function check(result, err)
  if err then
    io.stderr:write(err, "\n")
    os.exit(1)
  end
  return result
end

local db = check(store.open(dir))
local last = tonumber(check(db:get "last") or 0) -- the index of the newest write

local function parse(line)
  return line:match "^([^ ]*) ?([^ ]*) ?(.*)$"
end

local function append(line)
  local command, key, value = parse(line)
  last = last + 1
  db:put("last", last)
  db:put("log/" .. last, line)
  if command == "SET" then
    db:put("key/" .. key, value)
  else
    db:delete("key/" .. key)
  end
end

-- Group commit: one sync for all writes of an iteration, before any of its output is sent.
loop.before_sleep(function()
  if db:pending() > 0 then check(db:commit(true)) end
end)

-- ---------------------------------------------------------------- lines

-- A read can hold several lines, and can end within one.
local function each_line(conn, data, fn)
  local input, position = conn.data.rest .. data, 1
  while conn:is_open() do
    local newline = input:find("\n", position, true)
    if (newline or #input + 1) - position > MAX_LINE then return conn:close() end
    if not newline then break end
    fn(input:sub(position, newline - 1))
    position = newline + 1
  end
  conn.data.rest = input:sub(position)
end

local function send(conn, line)
  if not conn:write(line .. "\n") then conn.data.is_full = true end -- until on_writable
end

-- ---------------------------------------------------------------- the primary

local backups = {} -- by connection: the index of the last write that it was sent
local waiting = {} -- the connections that have unsent replies
local copied = 0 -- a backup has the log up to this index

-- A backup has no queue but the log, so it catches up in constant memory.
local function send_log(conn)
  while backups[conn] and backups[conn] < last and not conn.data.is_full do
    backups[conn] = backups[conn] + 1
    send(conn, check(db:get("log/" .. backups[conn])))
  end
end

local function send_replies(conn)
  local replies = conn.data.replies
  while replies[1] and replies[1].index <= copied and not conn.data.is_full do
    send(conn, table.remove(replies, 1).line)
  end
  waiting[conn] = replies[1] and true
  if waiting[conn] then conn:pause() else conn:resume() end -- which bounds the list
end

-- Each returns its reply, and the index that a backup must have before that is sent.
local handlers = {}

function handlers.GET(_, key)
  local value = check(db:get("key/" .. key))
  return value and "VALUE " .. value or "NONE", last -- a client must not see a write that can still be lost
end

function handlers.SET(_, _, line)
  append(line)
  return "OK", last
end

handlers.DEL = handlers.SET

function handlers.INFO()
  return (primary and "backup " or "primary ") .. last
end

function handlers.ACK(conn, word)
  local index = math.tointeger(tonumber(word))
  if not (index and backups[conn] and index <= backups[conn]) then return conn:close() end
  copied = math.max(copied, index)
  for client in pairs(waiting) do send_replies(client) end
end

function handlers.FOLLOW(conn, word)
  local index = math.tointeger(tonumber(word))
  if not index or index < 0 or index > last then return "ERR the primary's log has no such index" end
  backups[conn] = index
  handlers.ACK(conn, word)
end

local function execute(conn, line)
  local command, key = parse(line)
  if not handlers[command] then return "ERR unknown command" end
  if command ~= "INFO" and primary then return "ERR the primary is " .. primary end
  if command ~= "INFO" and key == "" then return "ERR an argument is missing" end
  return handlers[command](conn, key, line)
end

local host, port = split_address(address)
assert(tcp_server.listen(host, port, {
  keepalive = KEEPALIVE,
  on_connect = function(conn)
    conn.data = { rest = "", replies = {}, is_full = false }
  end,
  on_read = function(conn, data)
    each_line(conn, data, function(line)
      local reply, index = execute(conn, (line:gsub("\r$", "")))
      if reply then table.insert(conn.data.replies, { line = reply, index = index or 0 }) end
    end)
    send_replies(conn)
    for backup in pairs(backups) do send_log(backup) end
  end,
  on_writable = function(conn)
    conn.data.is_full = false
    send_replies(conn)
    send_log(conn)
  end,
  on_close = function(conn)
    backups[conn], waiting[conn] = nil, nil
  end,
}))

-- ---------------------------------------------------------------- a backup

local function follow(delay)
  local primary_host, primary_port = split_address(primary)
  tcp_client.connect(primary_host, primary_port, { -- returns at once
    connect_timeout = 2, keepalive = KEEPALIVE, user_timeout = 4,
    on_connect = function(conn, err)
      if err then return end -- on_close follows
      delay = FIRST_RETRY
      conn.data = { rest = "" }
      conn:write("FOLLOW " .. last .. "\n")
    end,
    on_read = function(conn, data)
      each_line(conn, data, function(line)
        if line:find "^ERR " then check(nil, line) end
        append(line)
      end)
      conn:write("ACK " .. last .. "\n") -- sent after the group commit
    end,
    on_close = function()
      loop.timer(delay, function() follow(math.min(2 * delay, LAST_RETRY)) end)
    end,
  })
end

if primary then follow(FIRST_RETRY) end
print("listening on " .. address)
