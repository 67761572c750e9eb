-- An ordered set of strings, as a list of short sorted lists: insertion and lookup take logarithmic time.

local buggify = require "lunode.buggify"

local lower_bound = require("lunode.util.collections").lower_bound

local M = {}

local CHUNK = buggify.value("service key index chunk", 256, 2, 5) -- keys of a list; a longer one is split

---@class lunode.service.key_index
---@field private chunks string[][]
---@field private lasts string[]  the greatest key of each chunk
local methods = {}
local metatable = { __index = methods, __name = "lunode.service.key_index" }

---@return lunode.service.key_index
function M.new()
  return setmetatable({ chunks = {}, lasts = {} }, metatable)
end

---@param key string
function methods:insert(key)
  local chunks, lasts = self.chunks, self.lasts
  local n = lower_bound(lasts, key)
  if n > #lasts then
    n = math.max(#lasts, 1)
    chunks[n], lasts[n] = chunks[n] or {}, key
  end
  local chunk = chunks[n]
  local at = lower_bound(chunk, key)
  if chunk[at] == key then
    return
  end
  table.insert(chunk, at, key)
  if #chunk > CHUNK then
    local half = CHUNK // 2
    table.insert(chunks, n + 1, table.move(chunk, half + 1, #chunk, 1, {}))
    table.insert(lasts, n, chunk[half])
    chunks[n] = table.move(chunk, 1, half, 1, {})
  end
end

---The least key that is not less than `from`.
---@param from string
---@return string?
function methods:at_least(from)
  local chunk = self.chunks[lower_bound(self.lasts, from)]
  return chunk and chunk[lower_bound(chunk, from)]
end

---The greatest key that is less than `past`.
---@param past string
---@return string?
function methods:below(past)
  local n = lower_bound(self.lasts, past)
  local chunk = self.chunks[n]
  return chunk and chunk[lower_bound(chunk, past) - 1] or self.lasts[n - 1]
end

return M
