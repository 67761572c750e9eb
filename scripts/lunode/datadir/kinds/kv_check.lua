-- Checks the rows of a key-value node's store: that each can be read, that keys lie where they belong, that
-- collections have the elements that they count, and that the expiry index and the counts agree with them. Reads a
-- store, and prints nothing.

local deadlines = require "lunode.kv.data.field_deadlines"
local expiries = require "lunode.kv.data.expiries"
local keys = require "lunode.kv.keys"
local readable = require "lunode.datadir.kinds.kv_text"
local scan = require "lunode.datadir.kinds.scan"
local show = require "lunode.datadir.show"
local slot = require "lunode.slot"
local sorted = require "lunode.sorted"
local transitions = require "lunode.groups.transitions"
local zset_ranks = require "lunode.kv.data.zset_ranks"

local M = {}

local quote = show.quote

local COLLECTION_BYTES = 26 -- of a meta row's payload

-- Elements, less those that their collection counts. They meet in any order, as RENAME lets elements be where they are:
-- what is not 0 in the end is wrong.
local function weigh(balances, prefix, count)
  local balance = (balances[prefix] or 0) + count
  balances[prefix] = balance ~= 0 and balance or nil
end

-- A row is an element, but for those of lists that have several. Only the list's own row says that it is one, and may
-- come later; so what looks like such a row is counted both ways.
local function weigh_element(self, row, value)
  local prefix = row:sub(1, keys.ELEMENT_PREFIX_BYTES)
  local is_chunk = keys.is_chunk(row) and #value > 2 and self.packed[keys.LIST]:unpack(value, 2)
  weigh(self.balances, prefix, 1)
  if is_chunk then
    weigh(self.more, prefix, value:byte(2) - 1)
  end
end

-- Each deadline has two rows and a field, and is not before the time that the meta row gives.
local function check_deadlines(self, row, prefix, first)
  local ok, all = pcall(deadlines.all, self.store, prefix)
  for _, field in ipairs(ok and sorted.keys(all) or {}) do
    weigh(self.balances, keys.deadline_prefix(prefix), -2)
    if all[field] < first or not self.store:get(keys.member_row(prefix, field)) then
      self.damage("key %s has an invalid deadline for field %s", quote(keys.key(row)), quote(field))
    end
  end
  self.unindexed[keys.deadline_prefix(row)] = math.maxinteger -- any time will do: a migrating slot's are postponed
end

local function check_collection(self, row, value)
  if #value ~= keys.payload_start(value) - 1 + COLLECTION_BYTES then
    return self.damage("the value of key %s is malformed", quote(keys.key(row)))
  end
  local home, version, count, more = keys.collection(value)
  if count < 1 then
    self.damage("key %s is a collection of %d elements", quote(keys.key(row)), count)
  end
  if keys.is_version_to_come(version, self.version) then
    self.damage("key %s has version %d, but the last assigned version is %d", quote(keys.key(row)), version,
      self.version)
  end
  local prefix = keys.element_prefix(home, version)
  if keys.first_deadline(value) then
    check_deadlines(self, row, prefix, more)
  end
  self.lists[prefix] = keys.type(value) == keys.LIST or nil
  weigh(self.balances, prefix, keys.type(value) == keys.ZSET and -2 * count - more or -count)
end

local function check_packed(self, row, value)
  local packed, payload, times = self.packed[keys.type(value)], keys.split_packed(value)
  local first = keys.first_deadline(value)
  if not packed or not packed:unpack(payload, 1) or times and not first then
    return self.damage("the value of key %s is malformed", quote(keys.key(row)))
  elseif first then
    if first <= 0 or deadlines.count_packed(value, math.mininteger, first) ~= deadlines.count_packed(value, 0, 1) then
      self.damage("key %s has an invalid field deadline", quote(keys.key(row)))
    end
    self.unindexed[keys.deadline_prefix(row)] = math.maxinteger
  end
end

local function check_elements(self)
  for prefix, more in pairs(self.more) do -- in any order: sums
    if self.lists[prefix] then
      weigh(self.balances, prefix, more)
    end
  end
  for _, prefix in ipairs(sorted.keys(self.balances)) do
    local balance = self.balances[prefix]
    if balance > 0 and zset_ranks.are_orphans(self.store, prefix) then
      self.report.orphans = self.report.orphans + balance
    else
      self.damage("collection with version %d in %s: %d element rows are %s",
        (string.unpack(">i8", prefix, 4)), readable.where(prefix), math.abs(balance),
        balance > 0 and "not included in its count" or "missing")
    end
  end
end

local function check_key(self, row, value)
  local report, key = self.report, keys.key(row)
  local place = keys.place(row)
  local counted = self.counts[place]
  report.keys, counted.keys = report.keys + 1, counted.keys + 1
  if slot.row(keys.kind(place), key) ~= row then
    self.damage("key %s is stored under the wrong prefix", quote(key))
  end
  local head = value:byte()
  if head == keys.STRING then -- an inline string without an expiry time has no structure
    return
  elseif not head or #value < keys.payload_start(value) - 1 or not keys.TYPE_NAMES[keys.type(value)] then
    return self.damage("the value of key %s is malformed", quote(key))
  end
  if keys.is_collection(value) then
    check_collection(self, row, value)
  elseif keys.is_packed(value) then
    check_packed(self, row, value)
  end
  local expiry = keys.expiry(value)
  if expiry then
    report.expires, counted.expires = report.expires + 1, counted.expires + 1
    if self.store:get(keys.expiry_row(expiry, row, place)) == nil then
      self.unindexed[row] = expiry -- under this time: its row may be due before
    end
  end
end

local function check_expiry(self, index, value)
  local ok, rows = pcall(expiries.rows, index, value)
  if not ok then
    return self.damage("row %s of the expiry index is malformed", quote(index))
  end
  local due = keys.expiry_target(index)
  for _, row in ipairs(rows) do
    local expiry = self.unindexed[row]
    self.unindexed[row] = expiry and expiry < due and expiry or nil
  end
end

local function check_unindexed(self)
  for _, row in ipairs(sorted.keys(self.unindexed)) do
    self.damage("key %s has an expiry time but is missing from the expiry index", quote(keys.key(row)))
  end
end

local function check_row(self, row, value)
  if row >= self.arriving[1] and row < self.arriving[2] then
    return -- a part of what another group has: neither whole nor counted
  elseif readable.is_key(row) then
    check_key(self, row, value)
  elseif readable.is_element(row) then
    weigh_element(self, row, value)
  elseif readable.is_deadline(row) then
    weigh(self.balances, row:sub(1, keys.ELEMENT_PREFIX_BYTES), 1)
  elseif readable.is_expiry(row) then
    check_expiry(self, row, value)
  elseif row < keys.SYSTEM_START then -- those behind it are the node's own
    self.report.unknown = self.report.unknown + 1
  end
end

-- Where to go on behind a row that cannot be read: some slots further on, or with the next kind of rows.
local function behind(last, slots)
  if last < keys.SLOTS_END then
    local at = (#last >= 2 and string.unpack(">I2", last) or 0) + slots
    return at < keys.SLOTS and string.pack(">I2", at) or keys.SLOTS_END
  elseif last < "\x80\x0F" then -- the next database
    return string.char(0x80, last < "\x80\x01" and 1 or last:byte(2) + 1)
  elseif last < keys.EXPIRY_START then
    return keys.EXPIRY_START
  end
  return last < keys.SYSTEM_START and keys.SYSTEM_START or nil
end

local function check_count(self, place, counted)
  local stored = self.store:get(keys.count_row(place))
  local count, expires = 0, 0
  if stored and #stored == 16 then
    count, expires = keys.counts(stored)
  elseif stored then
    return self.damage("the key count row is malformed")
  end
  if count ~= counted.keys or expires ~= counted.expires then
    self.damage("the stored counts%s are %d keys and %d with an expiry time, but the actual counts are %d and %d",
      place > 0 and " of place " .. place or "", count, expires, counted.keys, counted.expires)
  end
end

---@type lunode.datadir.check_rows
function M.check(store, explain, yield)
  local copy = transitions.copy(store)
  local self = {
    arriving = { transitions.range(copy.first, copy.last) },
    store = store, check_row = check_row, resume = behind,
    unindexed = {}, balances = {}, more = {}, lists = {}, version = 0,
    packed = {}, -- what reads small collections, by type
    counts = {}, -- place of a database → keys, expires
  }
  for place = 0, keys.DATABASES - 1 do
    self.counts[place] = { keys = 0, expires = 0 }
  end
  for type = keys.LIST, keys.HASH do
    self.packed[type] = store:packed(keys.META_KIND, type)
  end
  local version = store:get(keys.VERSION_ROW)
  if version and #version == 8 then
    self.version = keys.version(version)
  end
  local report = scan.run(self, explain, yield)
  if not report then
    return nil
  elseif version and #version ~= 8 then
    self.damage "the version row is malformed"
  end
  report.format = store:get(keys.FORMAT_ROW)
  if report.format == keys.UNFINISHED then
    return report
  elseif report.format and not keys.FORMATS[report.format] then -- malformed: directory.lua refuses a later number
    self.damage("the keys have format %s, but this lunode reads format %s", quote(report.format), keys.FORMAT)
  elseif report.unreadable == 0 then -- else they cannot agree
    for place = 0, keys.DATABASES - 1 do
      check_count(self, place, self.counts[place])
    end
    check_elements(self)
    check_unindexed(self)
    if not report.format and report.keys > 0 then
      self.damage("the store has keys, but the row with their format number is missing")
    end
  end
  return report
end

return M
