-- A set of glob patterns that finds those that match a name. It tries only the patterns whose literal start and end
-- the name has. If those are many, it also looks for a literal between two wildcards, such as "7" in "*:user:*7*".
local glob = require "lunode.glob"
local prefix_map = require "lunode.util.prefix_map"

local M = {}

local MAX_LITERAL = 128 -- bytes that are indexed at each end; it bounds the lookups for one name
local LITERAL = "^[^*?[\\]*"

---The patterns with the same literal start and end.
---@class lunode.kv.pattern_bucket
---@field literals table<string, string>  pattern → the inner literal by which it is indexed; "" if it has none
---@field inner lunode.prefix_map  by that literal: {patterns as keys, count}
---@field count integer

---@class lunode.kv.pattern_index
---@field private starts lunode.prefix_map  by literal start: a prefix map by reversed literal end, of buckets
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.pattern_index" }

---@return lunode.kv.pattern_index
function M.new()
  return setmetatable({ starts = prefix_map.new() }, metatable)
end

-- Of a pattern's inner literals, the one that the fewest other patterns are indexed by.
local function rarest_literal(bucket, pattern)
  local best, fewest = "", math.huge
  for whole in pattern:match "^[^[\\]*":gmatch "[*?]([^*?]+)" do
    local literal = whole:sub(-MAX_LITERAL)
    local set = bucket.inner.values[literal]
    if (set and set.count or 0) < fewest then
      best, fewest = literal, set and set.count or 0
    end
  end
  return best
end

---REQUIRES: the pattern is not in that state yet.
---@param pattern string
---@param is_member true?
function methods:set(pattern, is_member)
  local start = pattern:sub(1, MAX_LITERAL):match(LITERAL)
  local ending = pattern:find("[", 1, true) and "" or pattern:sub(-MAX_LITERAL):reverse():match(LITERAL)
  local ends = self.starts.values[start] or prefix_map.new()
  local bucket = ends.values[ending] or { literals = {}, inner = prefix_map.new(), count = 0 }
  local literal = bucket.literals[pattern] or rarest_literal(bucket, pattern)
  local step = is_member and 1 or -1
  local set = bucket.inner.values[literal] or { patterns = {}, count = 0 }
  set.patterns[pattern], set.count = is_member, set.count + step
  bucket.literals[pattern], bucket.count = is_member and literal, bucket.count + step
  bucket.inner:set(literal, set.count > 0 and set or nil)
  ends:set(ending, bucket.count > 0 and bucket or nil)
  self.starts:set(start, ends.lengths[1] and ends or nil)
end

local function try_patterns(patterns, found)
  for pattern in pairs(patterns) do -- in any order
    found[#found + 1] = glob.match(pattern, found.name) and pattern or nil
  end
end

local function try_bucket(bucket, _, found)
  local name, inner = found.name, bucket.inner
  if bucket.count <= #name * #inner.lengths then -- fewer than the lookups
    return try_patterns(bucket.literals, found)
  end
  local is_tried = {}
  for _, length in ipairs(inner.lengths) do
    for at = 1, #name - length + 1 do
      local set = inner.values[name:sub(at, at + length - 1)]
      if set and not is_tried[set] then
        is_tried[set] = true
        try_patterns(set.patterns, found)
      end
    end
  end
end

local function try_ends(ends, name, found)
  ends:match(name:sub(-MAX_LITERAL):reverse(), try_bucket, found)
end

---@param name string
---@return string[] patterns  sorted
function methods:matching(name)
  local found = { name = name }
  self.starts:match(name, try_ends, found)
  table.sort(found)
  return found
end

return M
