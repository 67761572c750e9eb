-- All keys of a node as one text, a line for each element, so that two nodes can be compared. Sets and hashes in the
-- order of their bytes: their own may change.

local M = {}

local function quote(text)
  return (("%q"):format(text):gsub("\\\n", "\\n"):gsub("[\128-\255]", function(char)
    return ("\\%d"):format(char:byte())
  end))
end

-- A long value of one byte over and over is told by its length.
local function value(text)
  local first = text:sub(1, 1)
  return #text > 60 and text == first:rep(#text) and ("%s × %d"):format(quote(first), #text) or quote(text)
end

-- The samples have the 17 digits that earlier nodes answered.
local function score(text)
  return tonumber(text) and ("%.17g"):format(tonumber(text .. (text:find "^%-?%d+$" and ".0" or ""))) or text
end

local function sorted(list, width)
  local lines = {}
  for i = 1, #list, width do
    lines[#lines + 1] = value(list[i]) .. (width == 2 and " " .. value(list[i + 1]) or "")
  end
  table.sort(lines)
  return lines
end

-- By type: the command that reads a value, and the lines that tell its reply.
local READ = {
  string = { "GET", "$", tell = function(reply)
    return { value(reply) }
  end },
  list = { "LRANGE", "$", 0, -1, tell = function(reply)
    local lines = {}
    for i, element in ipairs(reply) do
      lines[i] = value(element)
    end
    return lines
  end },
  hash = { "HGETALL", "$", tell = function(reply)
    return sorted(reply, 2)
  end },
  set = { "SMEMBERS", "$", tell = function(reply)
    return sorted(reply, 1)
  end },
  zset = { "ZRANGE", "$", 0, -1, "WITHSCORES", tell = function(reply)
    local lines = {}
    for i = 1, #reply, 2 do
      lines[#lines + 1] = ("%s %s"):format(score(reply[i + 1]), value(reply[i]))
    end
    return lines
  end },
  stream = { "XRANGE", "$", "-", "+", tell = function(reply)
    local lines = {}
    for i, entry in ipairs(reply) do
      lines[i] = ("%s %s"):format(entry[1], table.concat(sorted(entry[2], 2), " "))
    end
    return lines
  end },
}

local function with_key(command, key)
  local words = { table.unpack(command) }
  words[2] = key
  return words
end

-- Asks the same of all keys at once.
local function ask(client, names, command_of)
  local commands = {}
  for i, key in ipairs(names) do
    commands[i] = with_key(command_of(i), key)
  end
  return client:pipeline(commands)
end

-- The fields of a hash that expire. Releases without field expiry answer with an error, and so have none.
local function add_deadlines(lines, client, key)
  local fields = client:call("HKEYS", key)
  table.sort(fields)
  for i, deadline in ipairs(client:call("HPEXPIRETIME", key, "FIELDS", #fields, table.unpack(fields))) do
    lines[#lines + 1] = deadline > 0 and ("  %s expires %d"):format(quote(fields[i]), deadline) or nil
  end
end

local function add_pending(lines, client, key)
  for _, group in ipairs(client:call("XINFO", "GROUPS", key)) do
    for _, entry in ipairs(client:call("XPENDING", key, group[2], "-", "+", 1000)) do
      lines[#lines + 1] = ("  %s of %s is pending at %s, delivered %d times"):format(entry[1], quote(group[2]),
        quote(entry[2]), entry[4])
    end
  end
end

---@param client spec.redis.client
---@return string
function M.read(client)
  local names = client:call("KEYS", "*")
  assert(#names == client:call "DBSIZE", "DBSIZE counts other keys than KEYS")
  table.sort(names)
  local kinds = ask(client, names, function() return { "TYPE" } end)
  local expiries = ask(client, names, function() return { "PEXPIRETIME" } end)
  local values = ask(client, names, function(i) return READ[kinds[i].ok] end)
  local lines = {}
  for i, key in ipairs(names) do
    lines[#lines + 1] = ("%s %s%s"):format(kinds[i].ok, quote(key),
      expiries[i] > 0 and " expires " .. expiries[i] or "")
    for _, line in ipairs(READ[kinds[i].ok].tell(values[i])) do
      lines[#lines + 1] = "  " .. line
    end
    if kinds[i].ok == "hash" then
      add_deadlines(lines, client, key)
    elseif kinds[i].ok == "stream" then
      add_pending(lines, client, key)
    end
  end
  return table.concat(lines, "\n") .. "\n"
end

return M
