-- Observes the stores of simulated nodes. Contains no specs.

local hash = require "lunode.hash"

require "lunode.store" -- registers the type of its handles

local M = {}

local observers = setmetatable({}, { __mode = "k" })
local methods = debug.getregistry()["lunode.store_handle"].__index
local advance = methods.advance

function methods.advance(store, index)
  local observer = observers[store]
  if observer then
    observer(store, index)
  end
  return advance(store, index)
end

---Calls `fn(store, index)` before each `store:advance(index)`.
function M.before_advance(store, fn)
  observers[store] = fn
end

---A hash of the rows from `from` to before `to` (default: to the end).
function M.digest(store, from, to)
  return hash.of(0, store:pack(from, to, "both", 0, math.maxinteger, ""))
end

return M
