-- The side of a move that gets the slots: the leader of the new group pulls them, part by part, in a task. It trusts
-- its log alone: whatever goes wrong, a part begins anew under another number. What entries do, transitions.lua has.
local buggify = require "lunode.buggify"
local idle = require "lunode.groups.idle"
local loop = require "lunode.loop"
local pieces = require "lunode.groups.pieces"
local sorted = require "lunode.sorted"
local task = require "lunode.task"
local transitions = require "lunode.groups.transitions"

local M = {}

local FIRST_PART = 64 -- slots that are copied together; from then on, as many as have about so many bytes:
local PART_BYTES, MOST_SLOTS = 16 << 20, 1024
local IDLE_FACTOR = 4 -- without clients, parts are so many times as large: a handover drains the pipeline
-- Pieces on their way into the log: what clients write waits behind them. Twice as many without clients.
local AHEAD = buggify.value("migration batches ahead", 2, 1)
local AGAIN = 1 -- seconds after a failure
local WAY, MOST_REST = 3, 0.1 -- a move rests for so many times as long as a piece was late; seconds
local SLOWER = 1.01 -- with each piece it may be that all takes longer now
-- After so many pieces in a row that do not shrink the backlog of changed rows, a copy runs at full speed; and after so
-- many, the slots leave in spite of the backlog.
local STALLS_TO_HURRY, STALLS_TO_LEAVE = 10, 50
local DRAWN_BITS = 20 -- of a copy's number
local LAST_SLOT = 16383
local OWN_DATA = "group %s has data of its own, which the slots would overwrite: delete them, or start it with an "
  .. "empty --data"
local NO_LOG = "its log accepts no entries: it has a full disk, or no majority"

---@class lunode.groups.moves_target
local methods = {}
local metatable = { __index = methods, __name = "lunode.groups.moves_target" }

---@param moves lunode.groups.moves
---@return lunode.groups.moves_target
function M.new(moves)
  return setmetatable({
    moves = moves, groups = moves.groups,
    spent = 0, -- until then what has come may take, at the map's rate
    tellers = {}, -- tasks, by the group that they tell of slots that are here
    slots = FIRST_PART, -- of the next part
    bytes = pieces.BYTES, -- of the next piece, about: more as long as there are no clients
    quickest = math.huge, -- seconds that a piece takes where nobody else wants anything
  }, metatable)
end

---The next slots that are to come here.
---@return table? part  move, from, first, last
function methods:find_part()
  local groups = self.groups
  local parts = groups.ownership.parts
  local function is_due(at, move)
    local part = parts[at]
    return not (part and (part.state == "here" or part.state == "leaving" or part.move > move))
  end
  for _, move in ipairs(groups.map.moves) do
    if move.to == groups.name and move.from and not move.cancelled then
      for first = move.first, move.last do
        if is_due(first, move.id) then
          local last = first
          while last < move.last and last - first + 1 < self.slots and is_due(last + 1, move.id) do
            last = last + 1
          end
          return {
            move = move.id, from = move.from, first = first, last = last, bytes = 0, backlog = math.maxinteger,
            stalls = 0, hurries = false, is_idle = false,
          }
        end
      end
    end
  end
end

-- Tells the former owner of slots that these are here.
local function tell(self, taken)
  local ok, err = self.moves:ask(taken.from, "TAKEN", taken.number, taken.keys, taken.expires)
  if ok then
    self.moves:log_and_wait("told", { taken.number })
  end
  local left, failure = transitions.taken(self.groups:store(), taken.number)
  local is_done = not (left or failure)
  if not is_done then
    task.sleep(AGAIN)
  end
  self.tellers[taken.from] = nil
  return is_done, not is_done and (err or NO_LOG) or nil
end

---Has the former owners of slots told that these are here, while the next ones are copied. One that is down holds up
---no other.
function methods:begin_telling()
  for _, taken in ipairs(transitions.all_taken(self.groups:store())) do
    self.tellers[taken.from] = self.tellers[taken.from] or task.spawn(tell, self, taken)
  end
end

---Waits until a group knows that all slots are here that it has let go.
---@param from string
---@return boolean? ok
---@return string? err
function methods:end_telling(from)
  self:begin_telling()
  if self.tellers[from] then
    return self.tellers[from]:join()
  end
  return true
end

function methods:stop()
  for _, from in ipairs(sorted.keys(self.tellers)) do
    self.tellers[from]:cancel()
  end
  self.tellers = {}
end

local function is_wanted(self, part)
  for _, move in ipairs(self.groups.map.moves) do
    if move.id == part.move then
      return not move.cancelled
    end
  end
  return false
end

-- So many bytes have come, which were asked for at that time.
local function spend(self, bytes, began)
  local rate = self.groups.map.rate
  self.spent = rate and math.max(self.spent, began) + bytes / rate or 0
end

-- Waits for as long as what has come may take, or until there are other orders.
local function pace(self, part)
  local rate = self.groups.map.rate
  while self.spent > loop.now() and self.groups.map.rate == rate and is_wanted(self, part) do
    task.sleep(math.min(self.spent - loop.now() + 0.001, AGAIN))
  end
  self.spent = 0
end

-- Clients come first: where a piece takes longer than the quickest ones did, somebody else wants the same processors or
-- disks, and the move rests.
local function give_way(self, took)
  self.quickest = math.min(took, self.quickest * SLOWER)
  local rest = math.min(WAY * (took - self.quickest), MOST_REST)
  if rest > 0 then
    task.sleep(rest)
  end
end

-- Counts the pieces since the backlog of changed rows was at its smallest.
local function note_backlog(part, left)
  if left < part.backlog or left == math.maxinteger then
    part.backlog, part.stalls = left, 0
  else
    part.stalls = part.stalls + 1
    part.hurries = part.hurries or part.stalls >= STALLS_TO_HURRY
  end
end

local function enlarge(self)
  self.bytes = math.min(2 * self.bytes, pieces.MOST_TIMES * pieces.BYTES)
end

-- Pulls all pieces into the log, and counts their bytes in `part`. Returns how many there were; or nil, why not.
--
-- Nobody serves the slots while the last backlog is copied, so they leave only when the copy has caught up.
local function pull(self, part, number)
  local moves, on_way, n = self.moves, task.semaphore(2 * AHEAD), 0
  local what, have_left, is_whole = "NEXT", false, true
  local own = idle.new(self.groups)
  repeat
    if not is_whole then
      return nil, NO_LOG
    elseif not have_left and not is_wanted(self, part) then
      return nil, "the move is cancelled"
    end
    local began = loop.now()
    n = n + 1
    local bytes = (have_left or what == "LEAVE") and pieces.MOST_TIMES * pieces.BYTES or self.bytes
    local reply, err = moves:ask(part.from, what, number, n, bytes)
    if not reply then
      return nil, err
    end
    local piece, left, this = reply[1], reply[2], n
    assert(not (have_left and what == "LEAVE"), "invariant: the slots of a copy leave once")
    part.bytes = part.bytes + #piece
    spend(self, #piece, began)
    local permits = part.is_idle and 1 or 2
    for _ = 1, permits do
      on_way:acquire()
    end
    moves:end_if_stopped()
    moves:log("rows", { number, n, piece }, function()
      is_whole = is_whole and transitions.copy(self.groups:store()).n >= this
      for _ = 1, permits do
        on_way:release()
      end
    end)
    have_left = have_left or what == "LEAVE"
    note_backlog(part, left)
    what = "NEXT"
    if not have_left and (left == 0 or part.stalls >= STALLS_TO_LEAVE) then
      what = "LEAVE"
      local ok
      ok, err = self:end_telling(part.from)
      if not ok then
        return nil, err
      end
    elseif part.hurries then -- the next part waits for the bytes that exceed the rate
      enlarge(self)
    elseif not have_left then -- else nobody serves them: quickly now
      part.is_idle = own:look() and reply[4] == 1
      if part.is_idle then
        enlarge(self)
      elseif left == math.maxinteger and self.bytes == pieces.BYTES then -- then it is a whole one of the usual size
        give_way(self, loop.now() - began)
      else
        self.bytes = pieces.BYTES
      end
      pace(self, part)
    end
  until reply[3] == 1
  return n
end

-- Each part costs both groups some entries, whatever is in it.
local function next_size(slots, part)
  local factor = part.is_idle and IDLE_FACTOR or 1
  local fit = slots * factor * PART_BYTES // math.max(part.bytes, 1)
  return math.max(1, math.min(fit, 2 * factor * slots, factor * MOST_SLOTS))
end

-- A number that no other copy has. To count on is not enough: a new leader may not have applied the last copy that the
-- old one began, and would take that for its own. And other groups remember the numbers of a group that was restored
-- from a backup since, or that had this name before.
local function new_number(store)
  local count = math.max((transitions.copy(store).number >> DRAWN_BITS) + 1, math.floor(loop.time() * 1000))
  return count << DRAWN_BITS | loop.random(0, (1 << DRAWN_BITS) - 1)
end

-- Before a group gets its first slots.
local function prepare(self, part)
  local groups = self.groups
  local ok, err = self.moves.common:fetch(part.from)
  if ok and not groups.ownership.ranges[1] and groups:store():scan(transitions.range(0, LAST_SLOT))() then
    return nil, OWN_DATA:format(groups.name)
  end
  return ok, err
end

---Brings a part here.
---@param part table
---@return boolean? ok
---@return string? err
function methods:bring(part)
  pace(self, part) -- for the last pieces of the part before
  local moves, groups = self.moves, self.groups
  if not groups.ownership:has_slots() then
    local ok, err = prepare(self, part)
    if not ok then
      return nil, err
    end
  end
  assert(part.first <= part.last and part.last <= LAST_SLOT, "invariant: a part is a range of slots")
  local number = new_number(groups:store())
  moves:log_and_wait("arrive", { number, part.move, part.first, part.last, part.from })
  if transitions.copy(groups:store()).number ~= number then
    return nil, NO_LOG
  end
  local ok, err = moves:ask(part.from, "BEGIN", number, part.move, part.first, part.last)
  local n
  if ok then
    n, err = pull(self, part, number)
  end
  if not n then
    moves:log_and_wait("refuse", { number })
    return nil, err
  end
  self.slots = next_size(self.slots, part)
  moves:log_and_wait("take", { number, n })
  return transitions.taken(groups:store(), number) ~= nil or nil, "the transferred data could not be stored"
end

return M
