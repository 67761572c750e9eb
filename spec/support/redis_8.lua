-- Where a node follows Redis 7.0 and Redis 8 has changed (docs/compatibility.md), for a comparison with Redis 8.

local resp = require "lunode.resp"

local M = {}

M.PROGRAM = "build/redis-8/bin/redis-server"

local CURSOR_POSITIONS = { SCAN = 2, HSCAN = 3, SSCAN = 3, ZSCAN = 3 }

---Whether both versions give a command on keys the same meaning.
---@param words string[]
---@return boolean
function M.is_comparable(words)
  local name = words[1]:upper()
  local cursor = words[CURSOR_POSITIONS[name]]
  if cursor then -- they accept different malformed cursors
    return cursor:find "^%d+$" ~= nil
  elseif name == "SET" then -- with a time in the past, Redis 8 sends the event "del" instead of "set" and "expire"
    local unit, time = table.concat(words, " "):upper():match "^.* ([EP])XAT (%d+)"
    return not time or tonumber(time) > os.time() * (unit == "P" and 1000 or 1)
  elseif name == "LREM" then -- Redis 8 refuses the count that it cannot negate
    return words[3] ~= tostring(math.mininteger)
  elseif name == "LSET" then -- Redis 8 truncates an index to 32 bits, and overwrites an element
    return math.abs((tonumber(words[3]) or 0) + 0.0) < 2 ^ 31
  elseif name == "XGROUP" then -- Redis 8 limits that count to the number of entries added
    return not table.concat(words, " "):upper():find " ENTRIESREAD "
  end
  return not (name == "OBJECT" and (words[2] or ""):upper() == "ENCODING")
end

local WORDINGS = {
  { "Unbalanced 'xread%a*' list of streams: [^\r]- must",
    "Unbalanced XREAD list of streams: for each stream key an ID or '$' must" },
  { "ERR timeout is out of range", "ERR timeout is negative" },
  { "NOPERM User %w+ has", "NOPERM this user has" },
  { "NOPERM No permissions to access a key",
    "NOPERM this user has no permissions to access one of the keys used as arguments" },
  { "ACL failure in script: User [^\r]* command",
    "The user executing the script can't run this command or subcommand" },
  { "ACL failure in script: No permissions to access a key",
    "The user executing the script can't access at least one of the keys mentioned in the command arguments" },
}

local function bulk(text)
  return ("$%d\r\n%s\r\n"):format(#text, text)
end

local function double(text)
  return "," .. text .. "\r\n"
end

-- Redis 8 prints the fewest digits that identify a double. Redis 7.0 prints 17, or 17 decimals of a coordinate. RESP2
-- does not tell these from other strings, so a number is rewritten only if the node has its long form in that place.
local function with_17_digits(reply, ours, pattern, encode)
  local next_of_ours = ours:gmatch(pattern)
  return (reply:gsub(pattern, function(text)
    local number, own = tonumber(text), next_of_ours()
    if not number or number == 0 then
      return
    end
    local coordinate = ("%.17f"):format(number):gsub("%.?0*$", "", 1)
    local through_script = ("%.17g"):format(tonumber(coordinate))
    if own == ("%.17g"):format(number) or own == coordinate or own == through_script then
      return encode(own)
    end
  end))
end

-- The same for members and scores in any order: a flat list in RESP2, and pairs in RESP3.
local function with_17_digit_scores(reply)
  if reply:find "^%*%d+\r\n%*" then
    return reply -- its doubles are compared by value
  end
  local list = resp.decode(reply)
  for i = 2, #list, 2 do
    list[i] = tonumber(list[i]) and ("%.17g"):format(tonumber(list[i])) or list[i]
  end
  return resp.encode(list)
end

local NEW_STREAM_FIELDS = {
  ["idmp-duration"] = true, ["idmp-maxsize"] = true, ["pids-tracked"] = true, ["iids-tracked"] = true,
  ["iids-added"] = true, ["iids-duplicates"] = true, ["nacked-count"] = true,
}

local function remove_new_fields(value)
  for i = #value, 1, -1 do
    if NEW_STREAM_FIELDS[value[i]] then
      table.move(value, i + 2, #value + 2, i)
    elseif type(value[i]) == "table" then
      remove_new_fields(value[i])
    end
  end
  return value
end

---Returns a reply of Redis 8 in the form that a node gives it.
---@param words string[]
---@param reply string
---@param ours string  the node's reply
---@return string
function M.translate(words, reply, ours)
  local name = words[1]:upper()
  if name == "XINFO" and reply:find "^[*%%]" then
    local value = remove_new_fields((resp.decode(reply)))
    return resp.encode(value.kind == "map" and resp.map(value) or value, 3)
  end
  for _, wording in ipairs(WORDINGS) do
    reply = reply:gsub(wording[1], wording[2])
  end
  if name == "ZRANDMEMBER" and #words == 4 and reply:find "^%*" then
    return with_17_digit_scores(reply)
  elseif name == "ZRANDMEMBER" or name == "ZSCAN" then -- no scores, or they are compared by value
    return reply
  elseif not (name:find "^B?Z" or name:find "^GEO" or name == "EXEC") then
    return reply
  end
  reply = with_17_digits(reply, ours, "%$%d+\r\n([%d.e+-]+)\r\n", bulk)
  return with_17_digits(reply, ours, ",([%d.e+-]+)\r\n", double)
end

return M
