-- A replicated store that speaks the Redis protocol: GET key, SET key value and PSETEX key milliseconds value.
--
--   lunode up examples/expiring_store.lua
--
-- A client's pipeline becomes one log entry. The leader removes expired keys through the log, so all members agree on
-- which keys exist, whatever their clocks say. A key stays readable until then.
local msgpack = require "lunode.msgpack"
local node = require "lunode.node"
local resp = require "lunode.resp"
local task = require "lunode.task"

-- "k" .. key holds a deadline of 8 bytes and the value. The empty rows "e" .. deadline .. key sort keys by deadline.
local rows
local NEVER, EXPIRE = string.pack(">i8", 0), "expire"

local function expired(now, limit)
  return rows:collect("e", "e" .. string.pack(">i8", now), "keys", limit)
end

local function set(key, deadline, value)
  local previous = (rows:get("k" .. key) or NEVER):sub(1, 8)
  if previous ~= NEVER then rows:delete("e" .. previous .. key) end
  if deadline ~= NEVER then rows:put("e" .. deadline .. key, "") end
  rows:put("k" .. key, deadline .. value)
  return "+OK\r\n"
end

-- Returns the encoded reply. Bad input must not raise, because an error in `apply` stops every member.
local function execute(command, now)
  local name, key = command[1]:upper(), command[2]
  if name == "GET" and #command == 2 then
    local row = rows:get("k" .. key)
    return resp.encode(row and row:sub(9))
  elseif name == "SET" and #command == 3 then
    return set(key, NEVER, command[3])
  elseif name == "PSETEX" and #command == 4 and #command[3] <= 12 and command[3]:find "^[1-9]%d*$" then
    return set(key, string.pack(">i8", now + tonumber(command[3])), command[4])
  end
  return "-ERR expected GET key, SET key value or PSETEX key milliseconds value\r\n"
end

local function apply(entry)
  local replies = {}
  if entry.payload == EXPIRE then
    for _, row in ipairs(expired(entry.time, 1000)) do
      rows:delete(row)
      rows:delete("k" .. row:sub(10))
    end
  else
    for i, command in ipairs(msgpack.decode(entry.payload)) do replies[i] = execute(command, entry.time) end
  end
  return replies
end

-- `raft:now()` is the time that `apply` will see, also if this member's own clock is wrong.
local function expire_keys(raft)
  while true do
    if not (expired(raft:now(), 1)[1] and raft:propose(EXPIRE)) then task.sleep(0.1) end
  end
end

local function start(self)
  local raft = self:replicate {
    forward = true, apply = apply, leader_task = expire_keys,
    attach = function(store) rows = store return true end,
  }

  self:listen {
    decoder = "resp", max_args = 16, max_bulk = 64 << 10, -- these bound the size of an entry and of its replies
    on_message = task.handler(function(_, commands) -- reads go through the log too, which keeps the pipeline's order
      local replies = assert(raft:propose(msgpack.encode(commands)))
      for i, reply in ipairs(replies) do replies[i] = resp.raw(reply) end
      return replies
    end, { batch = 100 }),
    on_error = function(_, err) return resp.error((err.definite and "TRYAGAIN " or "UNKNOWN ") .. tostring(err)) end,
  }
end

return node.define { name = "expiring_store", start = start }
