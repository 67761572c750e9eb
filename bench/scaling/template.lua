-- Turns the command templates of bench.scaling.cases into commands.
--
--   $key, $small, $dest  the measured key; a key of ten elements; a name that is not in use
--   $first, $last        the numbers of the key's oldest and newest element
--   $any, $near          a random element, which differs among the commands of a round; a neighbor of it
--   $rank                the position of $any, from 0
--   $old, $new           the next element to remove, and the next to add
--   $place               the longitude and latitude of $new, on a grid of about 100 m
--   $offset, $bytes      where $new lies in a string; a byte for each element of the batch
--   $count               the number of elements in the batch
--   $reply               the reply to the preceding command of the case
--
-- In a batch of elements, the part in brackets is repeated for each. Without brackets, the command is.

local M = {}

---@class bench.scaling.key
---@field name string
---@field small string
---@field first integer  the number of its oldest element
---@field size integer

---@class bench.scaling.element  what one command refers to
---@field key bench.scaling.key
---@field index integer  among the commands for this key, from 0
---@field rank integer
---@field count integer
---@field reply any

---@type table<string, fun(key: bench.scaling.key, element: bench.scaling.element): string|integer>
local VALUES = {
  key = function(key) return key.name end,
  small = function(key) return key.small end,
  dest = function(key, element) return key.name .. ":" .. element.index end,
  first = function(key) return key.first end,
  last = function(key) return key.first + key.size - 1 end,
  any = function(key, element) return key.first + element.rank end,
  near = function(key, element) return key.first + (element.rank + 3) % key.size end,
  rank = function(_, element) return element.rank end,
  old = function(key, element) return key.first + element.index end,
  new = function(key, element) return key.first + key.size + element.index end,
  offset = function(key, element) return (key.first + element.index) % key.size end,
  bytes = function(_, element) return ("x"):rep(element.count) end,
  count = function(_, element) return element.count end,
  reply = function() return "$reply" end, -- it may contain spaces, so it is replaced last
  place = function(key, element)
    local cell, side = (key.first + element.index) % key.size, math.ceil(math.sqrt(key.size))
    return ("%.3f %.3f"):format(cell % side / 1000, cell // side / 1000)
  end,
}

local function expand(words, text, element)
  text = text:gsub("%$(%l+)", function(name)
    return VALUES[name](element.key, element)
  end)
  for word in text:gmatch "%S+" do
    words[#words + 1] = word == "$reply" and element.reply or word
  end
  return words
end

---@param text string
---@param element bench.scaling.element
---@return string[] command
function M.command(text, element)
  return expand({}, text, element)
end

---The commands for the next `count` elements of a key.
---@param text string
---@param key bench.scaling.key
---@param index integer  of the first of them
---@param count integer
---@return string[][] commands
function M.batch(text, key, index, count)
  local element, commands = { key = key, index = index, rank = 0, count = count }, {}
  local head, repeated = text:match "^(.*)%[(.*)%]$"
  commands[1] = head and expand({}, head, element)
  for i = index, index + count - 1 do
    element.index = i
    if head then
      expand(commands[1], repeated, element)
    else
      commands[#commands + 1] = expand({}, text, element)
    end
  end
  return commands
end

return M
