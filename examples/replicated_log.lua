-- An append-only log that one leader streams to its followers, on the callbacks of `self.peers:listen`.
--
--   lunode up replicated_log.lua --members 3 --listen 127.0.0.1:7000
--   lunode repl -e 'peer("127.0.0.1:7000"):append("first")'
--   lunode repl -e 'peer("127.0.0.1:7002"):read(1)'
--
-- The leader is the member with the first id; there are no elections, so appends fail while it is down. An entry
-- leaves a member only after it is on that member's disk, so a follower's log is always a prefix of the leader's.
-- The leader keeps no queue for a follower, only a position in its store: a member that returns after any absence
-- catches up in constant memory, at the speed of its disk.

local node = require "lunode.node"
local task = require "lunode.task"

-- Bytes sent to a follower and not yet on its disk. A full connection shows only that the network is slow: a follower
-- keeps reading while it syncs.
local WINDOW = 4 << 20

local function key_of(index)
  return (">I8"):pack(index) -- big-endian, so that the keys sort as the numbers do
end

local function start(self)
  local peers, store, state, leader = self.peers, self.store, self.state, self.members[1]
  local last_key = store:scan(nil, nil, { reverse = true })()
  state.last = last_key and (">I8"):unpack(last_key) or 0
  state.next = state.next or {} -- by follower: the entry to send next; nil until the follower has said
  state.is_full = state.is_full or {} -- by follower: its connection has no room
  state.unsynced = state.unsynced or {} -- by follower: the used part of its window
  state.stored = state.stored or {} -- by follower: the last entry on its disk
  state.waiting = state.waiting or {} -- by index: the event of an append that has no majority yet
  state.committed = state.committed or 0

  local function add(entry)
    store:put(key_of(state.last + 1), entry)
    state.last = state.last + 1
  end

  -- The leader

  local function send(id)
    while state.next[id] and state.next[id] <= state.last and not state.is_full[id] and state.unsynced[id] < WINDOW do
      local index = state.next[id]
      local entry = store:get(key_of(index))
      local has_room, err, code = peers:write(id, { "entry", index, entry })
      assert(has_room ~= nil or code == "ENOTCONN", err)
      state.next[id], state.is_full[id] = index + 1, not has_room -- on_writable or on_connect continues
      state.unsynced[id] = state.unsynced[id] + #entry
    end
  end

  local function commit()
    local stored = {}
    for i, id in ipairs(self.members) do
      stored[i] = id == leader and state.last or state.stored[id] or 0
    end
    table.sort(stored)
    while state.committed < stored[(#stored + 1) // 2] do
      state.committed = state.committed + 1
      if state.waiting[state.committed] then state.waiting[state.committed]:resolve(true) end
    end
  end

  local function append(_, entry)
    if self.id ~= leader then
      return nil, "the leader is " .. leader
    elseif type(entry) ~= "string" or #entry > 1 << 20 then
      return nil, "an entry is a string of at most 1 MiB"
    end
    add(entry)
    local index, done = state.last, task.event()
    state.waiting[index] = done
    local _ <close> = setmetatable({}, { __close = function() state.waiting[index] = nil end })
    for _, id in ipairs(self.members) do send(id) end
    commit()
    if not done:wait(self.settings.timeout) then -- the entry stays in the log, and is replicated later
      error { code = "ETIMEDOUT", message = "no majority has the entry yet", definite = false }
    end
    return index
  end

  -- Messages in flight are lost with their connection, so each new connection begins with the follower's position.

  local messages = {}

  function messages.where(id)
    peers:write(id, { "resume", state.last })
  end

  function messages.entry(id, index, entry)
    if index == state.last + 1 then add(entry) end
    peers:write(id, { "stored", state.last, #entry }) -- sent after the entry is on disk
  end

  function messages.stored(id, index, bytes)
    state.stored[id], state.unsynced[id] = index, math.max((state.unsynced[id] or 0) - bytes, 0)
    commit()
    send(id)
  end

  function messages.resume(id, index)
    state.next[id], state.unsynced[id] = index + 1, 0
    messages.stored(id, index, 0)
  end

  peers:listen {
    on_connect = function(id)
      if self.id == leader and id ~= leader then
        state.next[id], state.is_full[id] = nil, false
        peers:write(id, { "where" })
      elseif self.id ~= leader and id == leader then
        messages.where(id)
      end
    end,
    on_read = function(id, message)
      messages[message[1]](id, message[2], message[3])
    end,
    on_writable = function(id)
      state.is_full[id] = false
      send(id)
    end,
  }

  self:serve {
    append = append,
    read = function(_, index) -- a follower may not have the latest entries yet
      if math.type(index) ~= "integer" then return nil, "the index must be an integer" end
      return store:get(key_of(index))
    end,
    length = function() return state.last end,
  }
end

return node.define { name = "replicated_log", settings = { timeout = 5.0 }, start = start }
