-- Finds what somebody probably meant to type, and refuses options that nobody reads: they are slips of the hand, and
-- would be passed over in silence. Does not know what the values may be. For the command line and for all functions
-- that take options; C bindings come here, too (bindings/common.c).

local own_files = require "lunode.util.own_files"
local sorted = require "lunode.sorted"

local byte_of = string.byte

local M = {}

-- The words of other libraries, and what lunode has for them. They are only suggested, and only among the candidates.
local SYNONYMS = {
  after = "timer", batch = "begin", broadcast = "all", cancel = "close", cluster = "node", db = "store", del = "delete",
  epoll = "loop", getpeername = "peer", iterator = "scan", leveldb = "store", on_accept = "on_connect",
  on_data = "on_read", pack = "encode", port = "sock", send = "write", server = "tcp_server", set = "put",
  set_timeout = "timer", timer = "loop", unpack = "decode",
}

local MAX_WORD = 64 -- bytes: the bits of an integer

-- For each byte, its positions in a word as bits.
local function positions_in(word)
  local positions = {}
  for at, byte in ipairs { word:byte(1, MAX_WORD) } do
    positions[byte] = (positions[byte] or 0) | 1 << at - 1
  end
  return positions
end

-- A client can cause this with each request, so it computes a whole column of the usual matrix at once (Hyyrö 2003, "A
-- bit-vector algorithm for computing Levenshtein and Damerau edit distances"). Bit i of `up` or `down` says that cell i
-- is one more or one less than the cell above it. Past `limit`, it returns early with some larger number.
local function distance_to(positions, length, other, limit)
  local distance, bottom, count = length, 1 << length - 1, #other
  local up, down, same, previous = -1, 0, 0, 0 -- `same`: the cells that equal their diagonal neighbor
  for at = 1, count do
    local matches = positions[byte_of(other, at)] or 0
    local swapped = (~same & matches) << 1 & previous
    same = ((matches & up) + up ~ up) | matches | down | swapped
    local more, less = down | ~(same | up), same & up -- than the cell to the left
    if more & bottom ~= 0 then
      distance = distance + 1
    elseif less & bottom ~= 0 then
      distance = distance - 1
    end
    if distance - (count - at) > limit then
      break
    end
    more = more << 1 | 1
    up = less << 1 | ~(same | more)
    down = more & same
    previous = matches
  end
  return distance
end

---Damerau-Levenshtein distance in its optimal string alignment form: the least number of letters inserted,
---deleted, replaced, or swapped with their neighbour (Damerau 1964).
---@param a string  if it has more than 64 bytes, the result is its length
---@param b string
---@return integer
function M.distance(a, b)
  return a == "" and #b or distance_to(positions_in(a), #a, b, math.huge)
end

---The candidate nearest to `word` (the first of equals), if it is near: at most a third of its letters differ, and
---two in short ones. The beginning of a candidate is always near it.
---@param word string
---@param candidates string[]
---@return string?
function M.nearest(word, candidates)
  word = word:sub(1, MAX_WORD):lower()
  local positions, length = positions_in(word), #word
  local best, best_distance = nil, math.maxinteger
  for _, candidate in ipairs(candidates) do
    local size = #candidate
    local limit = math.min(size < 9 and 2 or size // 3, size - 1, best_distance - 1)
    local distance = math.abs(length - size) -- at least
    if length >= 2 and size > length and candidate:sub(1, length):lower() == word then
      distance = 1
    elseif distance <= limit and length > 0 then
      distance = distance_to(positions, length, candidate:lower(), limit)
    end
    if distance <= limit then
      best, best_distance = candidate, distance
    end
  end
  return best
end

---As `nearest`, but it also knows the words of other libraries.
---@param word string
---@param candidates string[]
---@return string?
function M.meant(word, candidates)
  for _, candidate in ipairs(candidates) do
    if candidate == SYNONYMS[word] then
      return candidate
    end
  end
  return M.nearest(word, candidates)
end

---The end of a message about an unknown word: "; did you mean …?", or all there is.
---@param word string
---@param candidates string[]
---@return string
function M.hint(word, candidates)
  local near = M.meant(word, candidates)
  if near then
    return ("; did you mean %s?"):format(near)
  end
  return candidates[1] and "; expected one of " .. table.concat(candidates, ", ") or "; none is defined"
end

---Describes a value that was given for a number. A string is marked as one, because "10" would look acceptable.
---@param value any
---@return string
function M.non_number(value)
  return type(value) == "string" and ('the string "%s"'):format(value) or tostring(value)
end

---The keys of a table that is made of names, sorted.
---@param set table<string, any>
---@return string[]
function M.names(set)
  return sorted.keys(set, function(a, b)
    return tostring(a) < tostring(b)
  end)
end

---The words for an option that there is not.
---@param name string
---@param known string[]  in any order
---@return string
function M.unknown(name, known)
  local ordered = table.move(known, 1, #known, 1, {})
  table.sort(ordered)
  return ("unknown option '%s'%s"):format(name, M.hint(name, ordered))
end

---Finds a key that is not among the known ones; of several, always the same one.
---@param given table
---@param known table<any, any>  a set
---@return string? name
---@return string? hint
function M.unknown_key(given, known)
  local first
  for name in pairs(given) do -- in any order: the first of the unknown ones by name
    if not known[name] and (not first or tostring(name) < first) then
      first = tostring(name)
    end
  end
  return first, first and M.hint(first, M.names(known))
end

---The start of an error message: the line of the script that has called lunode, however many of lunode's functions are
---in between.
---@param level integer  as for `error`: the search starts there, and that function counts if no script is on the stack
---@return string  "FILE:LINE: ", or ""
function M.where(level)
  local first = debug.getinfo(level + 1, "Sl")
  if level == 0 or not first or first.currentline <= 0 then -- as with `error`, a direct `pcall` gets no position
    return ""
  end
  local position = own_files.script_position(level + 1) or ("%s:%d"):format(first.short_src, first.currentline)
  return position .. ": "
end

---Raises if a table of options has an unknown key.
---@param what string?     who was called, for the error
---@param given table
---@param known string[]
---@param level integer    of the function to blame; 0: none
function M.check(what, given, known, level)
  what, level = what and what .. ": " or "", level > 0 and level + 1 or 0
  if type(given) ~= "table" then
    error(("%s%soptions must be a table, got a %s"):format(M.where(level), what, type(given)), 0)
  end
  local is_known = {}
  for _, name in ipairs(known) do
    is_known[name] = true
  end
  local first = M.unknown_key(given, is_known)
  if first then
    error(M.where(level) .. what .. M.unknown(first, known), 0)
  end
end

---The `__newindex` of a store, on which `store[key] = value` would look like a write. A script may still add methods.
---@param instead string  the call that writes
---@return fun(object: table, key: any, value: any)
function M.no_assignment(instead)
  return function(object, key, value)
    if type(value) ~= "function" then
      error("an assignment stores nothing; use " .. instead, 2)
    end
    rawset(object, key, value)
  end
end

return M
