-- lived.lua KEYS: prints the commands that make so many small keys of each type, as the Redis protocol has them.
local count = assert(math.tointeger(arg[1]))

local ELEMENTS = 10

local function print_command(...)
  local words = { ... }
  for i, word in ipairs(words) do
    words[i] = ("$%d\r\n%s\r\n"):format(#word, word)
  end
  io.write(("*%d\r\n"):format(#words), table.concat(words))
end

-- The name of the key, then what `element` makes of each number.
local function words_of(name, element)
  local words = { name }
  for i = 1, ELEMENTS do
    for _, word in ipairs { element(i) } do
      words[#words + 1] = word
    end
  end
  return table.unpack(words)
end

local function member(i) return "m" .. i end

for number = 0, count - 1 do
  local id = ("%012d"):format(number)
  print_command("SET", "string:" .. id, "value:" .. id)
  print_command("SET", "counter:" .. id, "1")
  print_command("HSET", words_of("hash:" .. id, function(i) return "f" .. i, "value" .. i end))
  print_command("RPUSH", words_of("list:" .. id, function(i) return "e" .. i end))
  print_command("SADD", words_of("set:" .. id, member))
  print_command("ZADD", words_of("zset:" .. id, function(i) return tostring(i * 10), member(i) end))
end
