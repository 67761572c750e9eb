-- The side of a move that has the slots: hands their rows out, piece by piece, while commands go on to change them, and
-- lets the slots go in the end. Each copy is a session of this member's memory: where it ends, the target begins anew.
-- What entries do, transitions.lua has.
--
--   next → each row as it is when it is met, then those that have changed since, …
--   leave, then next → the last ones: nothing changes any more
local changes = require "lunode.groups.changes"
local idle = require "lunode.groups.idle"
local loop = require "lunode.loop"
local pieces = require "lunode.groups.pieces"
local transitions = require "lunode.groups.transitions"

local M = {}

local IDLE = 30 -- seconds without a word from the target, after which its session is dropped
local SILENT = 2 -- … after which it is asked what became of slots that are served by nobody
local PAUSE, MOST_TRIES = 0.01, 50 -- seconds: until transactions that have locked slots let them go

---@class lunode.groups.moves_source
---@field sessions table<string, table>  by the target's name
---@field shared_in table<string, integer>  by the target's name: the move in which it has taken the shared rows
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.moves_source" }

---@param moves lunode.groups.moves
---@return lunode.groups.moves_source
function M.new(moves)
  return setmetatable({ moves = moves, groups = moves.groups, sessions = {}, shared_in = {} }, metatable)
end

local function drop(self, to)
  if self.sessions[to] then
    self.sessions[to].changes:close()
    self.sessions[to] = nil
  end
end

-- A target with an old map must not continue a move that this group has reported as ended.
local function has_ended(self, id)
  local map = self.groups.map
  for _, move in ipairs(map.moves) do
    if move.id == id then
      return move.cancelled == true
    end
  end
  return id < (map.next_move or 0)
end

---Begins to hand out slots.
---@param to string  a group
---@param number integer  of the copy there
---@param move integer
---@param first integer
---@param last integer
---@return true? ok
---@return string? err
function methods:begin(to, number, move, first, last)
  local ownership, store = self.groups.ownership, self.groups:store()
  drop(self, to)
  local may, err = self.groups:may_leave()
  if not may then
    return nil, err
  elseif has_ended(self, move) then
    return nil, "the move is cancelled"
  elseif first > last then
    return nil, "the range of slots is empty"
  end
  for at = first, last do
    if ownership:state(at) ~= "here" then
      return nil, ("slot %d is not served here"):format(at)
    end
  end
  local rows
  rows, err = changes.open(store, self.groups:ranges_of(first, last))
  if not rows then
    return nil, err
  end
  self.sessions[to] = {
    number = number, move = move, first = first, last = last, store = store, changes = rows,
    shared = self.shared_in[to] ~= move and self.groups:shared_rows(), -- those that are still to be sent
    n = 0, piece = nil, -- the last one, for who has not got it
    rest = {}, -- of pieces: what did not fit
    has_left = false, is_taken = false, heard = loop.now(), idle = idle.new(self.groups),
  }
  return true
end

local function find(self, to, number)
  local session = self.sessions[to]
  if not session or session.number ~= number or session.store ~= self.groups:store() then
    return nil, "there is no such transfer; restart it"
  end
  session.heard = loop.now()
  return session
end

---The next rows.
---@param to string
---@param number integer
---@param n integer  1, 2, …; the last one again where that was not received
---@param most? integer  bytes, about
---@return {piece: string, left: integer, is_last: boolean, is_idle: boolean}?
---@return string? err
function methods:next(to, number, n, most)
  local session, err = find(self, to, number)
  if not session then
    return nil, err
  elseif n == session.n then
    return session.piece
  elseif n ~= session.n + 1 then
    return nil, "chunks must be requested in order"
  end
  local ok, piece = pcall(pieces.make, session.rest, function()
    if session.shared then
      local row, value = session.shared()
      if row then
        return "p", row, value
      end
      session.shared = nil
    end
    return session.changes:next()
  end, math.min(math.max(most or 0, pieces.BYTES), pieces.MOST_TIMES * pieces.BYTES))
  if not ok then
    drop(self, to)
    return nil, tostring(piece)
  end
  local changed = session.changes:count()
  session.n = n
  session.piece = {
    piece = piece, left = changed and changed + #session.rest or math.maxinteger, is_idle = session.idle:look(),
    is_last = session.has_left and session.changes.is_drained and not session.rest[1],
  }
  return session.piece
end

---Lets the slots go: from now on nobody serves them. `fn` gets the next rows once that is in the log, or why it is not:
---each message more is time in which the slots are nobody's.
---@param to string
---@param number integer
---@param n integer  as of `next`
---@param most integer  as of `next`
---@param fn fun(err: string?, piece: {piece: string, left: integer, is_last: boolean}?)
---@param tries? integer  that are left, where transactions have locked some: these take milliseconds
function methods:leave(to, number, n, most, fn, tries)
  local session, err = find(self, to, number)
  if not session then
    return fn(err)
  elseif not session.has_left and has_ended(self, session.move) then
    return fn "the move is cancelled"
  elseif not session.has_left and self.moves.export:is_holding() then
    return fn "a backup is in progress" -- to wait would block the link, which the backup may need
  end
  self.moves:log("leave", { to, number, session.move, session.first, session.last }, function()
    local leaving = transitions.leaving(self.groups:store(), to)
    session.has_left = leaving.number == number and leaving.first <= leaving.last
    if session.has_left then
      local function send_rows()
        local piece, failure = self:next(to, number, n, most)
        fn(failure, piece)
      end
      if self.groups.between_entries then -- the next entry can pause
        return self.groups:between_entries(send_rows)
      end
      return loop.defer(send_rows)
    elseif tries == 0 or not self.groups:has_locks() then
      return fn "the slots cannot be handed over now"
    end
    session.pause = loop.timer(PAUSE, function(timer)
      timer:close()
      self:leave(to, number, n, most, fn, (tries or MOST_TRIES) - 1)
    end)
  end)
end

---The target has taken a copy.
---@param to string
---@param number integer
---@param key_count integer
---@param expires integer
---@param fn fun(err: string?)
function methods:was_taken(to, number, key_count, expires, fn)
  if self.sessions[to] and self.sessions[to].number == number then
    self.sessions[to].is_taken, self.shared_in[to] = true, self.sessions[to].move
  end
  self.moves:log("gone", { to, number, key_count, expires }, function()
    local waits = not transitions.has_ended(transitions.leaving(self.groups:store(), to), number)
    if not waits and self.sessions[to] and self.sessions[to].number == number then -- else the next one has begun
      drop(self, to)
    end
    fn(waits and "the step was not committed to the log" or nil)
  end)
end

---Whether a group is known to serve what is leaving for it: then clients need not wait until that is in the log.
---@param to string
---@return boolean
function methods:is_taken(to)
  return self.sessions[to] ~= nil and self.sessions[to].is_taken
end

---On the leader, now and then: asks what became of slots that nobody serves.
function methods:tick()
  local now = loop.now()
  for to, session in pairs(self.sessions) do -- in any order
    if now - session.heard > IDLE then
      drop(self, to)
    end
  end
end

---Copies that were let go, and of which nothing was heard for a while.
---@return {to: string, number: integer}[]
function methods:forlorn()
  local list, now = {}, loop.now()
  for _, leaving in ipairs(transitions.all_leaving(self.groups:store())) do
    local session = self.sessions[leaving.to]
    if not session or session.number ~= leaving.number or now - session.heard > SILENT then
      list[#list + 1] = leaving
    end
  end
  return list
end

function methods:close()
  for to, session in pairs(self.sessions) do -- in any order
    if session.pause then
      session.pause:close()
    end
    drop(self, to)
  end
end

return M
