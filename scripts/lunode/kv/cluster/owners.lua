-- Finds the key of a large collection from the row of one of its elements, which holds only the collection's version.
-- For reports of differing rows.

local keys = require "lunode.kv.keys"

local M = {}

local MAX_KNOWN = 100000 -- collections remembered of one slot

---@return lunode.raft.owner_finder  expects rows in key order, and so reads each slot once
function M.new_finder()
  local slot, owners = nil, {}
  return function(row, scan)
    if #row < keys.ELEMENT_PREFIX_BYTES or row >= keys.SLOTS_END or row:byte(3) ~= keys.ELEMENT then
      return nil
    elseif slot ~= row:sub(1, 2) then
      slot, owners = row:sub(1, 2), {}
      local count = 0
      scan(slot .. keys.META_KIND, keys.past(slot .. keys.META_KIND), function(meta, value)
        if count < MAX_KNOWN and value ~= "" and keys.is_collection(value) then
          local home, version = keys.collection(value)
          owners[keys.element_prefix(home, version)], count = meta, count + 1
        end
      end)
    end
    return owners[row:sub(1, keys.ELEMENT_PREFIX_BYTES)]
  end
end

return M
