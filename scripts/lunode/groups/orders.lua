-- What people ask of the map of groups, in words: from those to a plan. Carries nothing out.
--
--   add-group GROUP [WEIGHT]      rebalance [GROUP=WEIGHT…]      cancel [ID]
--   remove-group GROUP            move SLOTS GROUP               each may end in: rate BYTES   (0: no limit)
--   replace-group GROUP…
local maps = require "lunode.groups.map"
local replacement = require "lunode.groups.replacement"

local M = {}

M.VERBS = { "add-group", "remove-group", "replace-group", "rebalance", "move", "cancel" }

local orders = {}

local function integer(text)
  return text and (math.tointeger(tonumber(text)) or text)
end

orders["add-group"] = { 1, 2, "GROUP and an optional WEIGHT", function(map, name, weight)
  return maps.add_group(map, name, integer(weight))
end }

orders["remove-group"] = { 1, 1, "GROUP", maps.remove_group }

orders["replace-group"] = { 1, math.huge, "GROUP, or several", function(map, ...)
  return replacement.replace(map, { ... })
end }

orders.rebalance = { 0, math.huge, "no arguments, or GROUP=WEIGHT", function(map, ...)
  local weights = {}
  for _, word in ipairs { ... } do
    local name, weight = word:match "^([^=]+)=(.+)$"
    if not name then
      return nil, ("rebalance: %q is not of the form GROUP=WEIGHT"):format(word)
    end
    weights[name] = integer(weight)
  end
  return maps.rebalance(map, weights)
end }

orders.move = { 2, 2, "SLOTS, such as 0-100,200, and GROUP", function(map, slots, group)
  local ranges, err = maps.ranges(slots)
  if not ranges then
    return nil, err
  end
  return maps.move(map, ranges, group)
end }

orders.cancel = { 0, 1, "no argument, or the ID of a move", function(map, id)
  return maps.cancel(map, integer(id))
end }

---@param words string[]
---@return (fun(map: lunode.groups.map): lunode.groups.map?, string?)? plan
---@return string? err
function M.read(words)
  local count, rate = #words, nil
  if count > 2 and words[count - 1]:lower() == "rate" then
    rate, count = math.tointeger(tonumber(words[count])), count - 2
    if not rate or rate < 0 then
      return nil, ("rate: bytes per second expected, or 0 for no limit; got %q"):format(words[count + 2])
    end
  end
  local order = orders[(words[1] or ""):lower()]
  if not order then
    return nil, ("give one of %s"):format(table.concat(M.VERBS, ", "))
  elseif count - 1 < order[1] or count - 1 > order[2] then
    return nil, ("%s wants %s"):format(words[1]:lower(), order[3])
  end
  return function(map)
    local is_replacement = order == orders["replace-group"]
    if map.restoring and not is_replacement then
      return nil, "the deployment is being restored; start every group from its backup, and try again"
    end
    for _, move in ipairs(map.moves) do
      if not move.from and not is_replacement then
        return nil, ("group %s is about to take its first slots; try again in a second"):format(move.to)
      end
    end
    local planned, err = order[4](map, table.unpack(words, 2, count))
    if planned and rate then
      planned = maps.with(planned, {})
      planned.rate = rate > 0 and rate or nil
    end
    return planned, err
  end
end

return M
