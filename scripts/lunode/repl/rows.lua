-- rows(), at the prompt of a simulation and of a custom node.

local inspect = require "lunode.repl.inspect"
local listing = require "lunode.repl.listing"
local secrets = require "lunode.repl.secrets"

local M = {}

local MAX_ROWS = 10000
local CELL = { bytes = 60, size = 200, width = math.huge }

---@param stores (lunode.node.store|lunode.store_handle)[]
---@param prefix? string
---@return { key: string, value: any }[]
function M.list(stores, prefix)
  prefix = prefix == nil and "" or type(prefix) == "string" and prefix or error("rows: the prefix must be a string", 0)
  local rows, is_cut = {}, false
  for _, store in ipairs(stores) do
    local is_open, scan = pcall(store.scan, store, prefix)
    for key, value in is_open and scan or next, {} do
      if key:sub(1, #prefix) ~= prefix then
        break
      elseif #rows == MAX_ROWS then
        is_cut = true
        break
      end
      rows[#rows + 1] = { key = key, value = value }
    end
  end
  listing.table(rows, { "KEY", "VALUE" }, function(row)
    local key, value = secrets.masked(row.key), secrets.masked(row.value, row.key)
    return { (inspect.inspect(key, CELL)), (inspect.inspect(value, CELL)) }
  end)
  listing.key_by(rows, "key")
  if is_cut then
    listing.cut(rows, ("the store has more rows than these %d; choose a prefix"):format(MAX_ROWS), true)
  end
  return rows
end

return M
