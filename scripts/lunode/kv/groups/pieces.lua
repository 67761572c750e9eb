-- Writes rows that come from another group (lunode.groups.pieces), and counts the keys in them.
local idempotent = require "lunode.kv.commands.idempotent"
local keys = require "lunode.kv.keys"
local pieces = require "lunode.groups.pieces"

local byte, sub = string.byte, string.sub

local M = {}

local OP = pieces.OP
local SLOTS = ">I2I2"

-- A key has another meta row now, or none.
local function count(db, copy, row, old, value)
  local before, after = old and keys.expiry(old), value and keys.expiry(value)
  copy.keys = copy.keys + (value and 1 or 0) - (old and 1 or 0)
  copy.expires = copy.expires + (after and 1 or 0) - (before and 1 or 0)
  if before ~= after then
    db:index_expiry(row, before, after)
  end
  db:index_deadline(row, old and keys.first_deadline(old), value and keys.first_deadline(value))
  -- What the first group had before it became one has versions from 1 on, as the group with the number 0 gives them.
  local version = value and keys.is_collection(value) and select(2, keys.collection(value))
  if version and keys.is_version_to_come(version, db.version) then
    db:raise_version(version)
  end
end

-- Most are a collection's elements, or all there is.
local function delete_range(db, copy, from, to)
  local has_keys = byte(from, 3) ~= keys.ELEMENT or to > sub(from, 1, 2) .. keys.META_KIND
  if #from == 2 and SLOTS:pack(copy.first, copy.last + 1) == from .. to then
    copy.keys, copy.expires = 0, 0
  elseif has_keys then
    for row, value in db.store:scan(from, to) do
      if byte(row, 3) == keys.META then
        count(db, copy, row, value, nil)
      end
    end
  end
  db.store:delete_range(from, to)
end

---Writes the rows of a piece.
---@param db lunode.kv.db
---@param piece string
---@param copy lunode.groups.copy  its counts change with them
function M.apply(db, piece, copy)
  local store, at = db.store, 1
  while at <= #piece do
    local what, key, value, next_at = OP:unpack(piece, at)
    at = next_at
    if what == "r" then
      delete_range(db, copy, key, value)
    elseif what == "m" then
      store:put(key, store:get(key) .. value)
    else
      value = what ~= "d" and value or nil
      if byte(key, 3) == keys.META then
        count(db, copy, key, what ~= "n" and store:get(key) or nil, value)
      elseif value and key >= keys.SYSTEM_START then
        idempotent.has_come(db, key, value)
      end
      if value then
        store:put(key, value)
      else
        store:delete(key)
      end
    end
  end
end

return M
