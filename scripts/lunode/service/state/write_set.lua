-- Service entries, format 2: the log carries the rows that operations wrote, not the calls. Encodes and decodes them.
--
--   entry    = time:i64be head body                                   time: milliseconds, of the whole service
--   head     = {"writes", number, parts, ids, effects?}               body: a segment
--            | {"part", n, is_continued}                              body: a segment, or a fragment of one
--   segment  = {row, value, row, value, …}                            a value of false deletes the row
--                                                                     a watched row may occur several times
--
-- Heads and segments are MessagePack. `number` identifies the write set within its term, and `ids` counts the ids that
-- ctx:id has returned. A large write set is preceded by `parts` entries, which members only stage; the rows of all of
-- them become visible when the "writes" entry is applied.

local buggify = require "lunode.buggify"
local handlers = require "lunode.rpc.handlers"
local msgpack = require "lunode.msgpack"
local native = require "lunode.service.writes" --[[@as table<string, function>]]

local encode = msgpack.encode

local M = {}

local NONE = {}
M.FORMAT = 2 -- the first format of entries that has write sets
M.WORKFLOWS = 4 -- the first that has sends, queues and durable timers
M.NEWEST = 4 -- formats after 2 have the same entries, with rows that earlier releases do not know
M.TIME = ">i8"

---Bytes of rows in a segment, and of a fragment. Specs lower them.
M.limits = {
  segment = buggify.value("service write set segment", 1 << 20, 200, 1000),
  fragment = buggify.value("service write set fragment", 4 << 20, 300, 2000),
}
local ROW_OVERHEAD = 32 -- bytes; it also bounds the number of rows that a member applies in one loop iteration
local MORE_OVERHEAD = 256 -- for the rows of `more`: there may be millions, and heartbeats must pass between segments

---What a write set changes beyond rows.
---@class lunode.service.effects
---@field users? boolean  rows of users have changed
---@field timers? string[]  timers that have run
---@field due? integer  the earliest time of the deferred work that it adds
---@field format? integer  all members support it; it is in row "v"
---@field code? { version: integer, spread: boolean }  the code in row "c" runs from now on
---@field resharded? boolean  a migration has copied the unsharded rows to their keys; they are deleted
---@field migrated? boolean  an online migration has converted its last row; its marks are deleted
---@field refused? lunode.service.rejection  new code could not take over; old entries lack `tokens`

---@class lunode.service.write_set
---@field number integer
---@field time integer
---@field ids integer
---@field effects lunode.service.effects?
---@field rows lunode.service.row_set?  once it is sealed
---@field more? fun(): string?, string|false|nil  further rows and their values, which come after those of `rows`
---@field history any[]?  the versions of its watched rows (history.lua)

local function array_head(count)
  return count < 16 and string.char(0x90 + count) or count < 1 << 16 and (">BI2"):pack(0xDC, count)
    or (">BI4"):pack(0xDD, count)
end

---Encodes a write set one entry at a time, so that a large one does not block the loop.
---@param set lunode.service.write_set
---@return fun(): string, boolean  a payload, and whether it is the last one
function M.entries(set)
  local stamp, done, parts = M.TIME:pack(set.time), 0, 0
  local segment, at, more, has_rows_left = "", 1, set.more, true
  local function next_segment()
    local rows, count, free
    rows, count, done, free, has_rows_left = native.encode(set.rows, set.history or NONE, done, M.limits.segment,
      ROW_OVERHEAD)
    local further = more and {} or NONE
    while free > 0 and more do
      local key, value = more()
      if key then
        further[#further + 1] = encode(key) .. encode(value)
        free = free - #key - (value and #value or 0) - MORE_OVERHEAD
      else
        more = nil
      end
    end
    return array_head(2 * (count + #further)) .. rows .. table.concat(further)
  end
  return function()
    local fragment = M.limits.fragment
    if at > #segment then
      segment, at = next_segment(), 1
      if not has_rows_left and not more and #segment <= fragment then
        return stamp .. encode { "writes", set.number, parts, set.ids, set.effects } .. segment, true
      end
    end
    parts, at = parts + 1, at + fragment
    return stamp .. encode { "part", parts, at <= #segment } .. segment:sub(at - fragment, at - 1), false
  end
end

---Splits an entry of either format.
---@param bytes string
---@param at integer
---@return integer time
---@return any[] head
---@return integer body  its position in `bytes`
function M.open(bytes, at)
  local time, from = M.TIME:unpack(bytes, at)
  local head, body = msgpack.decode_own(bytes, from)
  return time, head, body --[[@as integer]]
end

---Writes the rows of the segment that starts at a position.
M.apply = native.apply

---Decodes the arguments of a call.
---@param bytes string
---@param at? integer
---@return any[] args  with `n`
function M.arguments(bytes, at)
  return handlers.arguments((assert(msgpack.decode_own(bytes, at))))
end

return M
