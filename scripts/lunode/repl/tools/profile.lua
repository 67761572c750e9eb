-- The prompt's profile(): samples the stacks of the event loop's thread, and sums them by function and by stack.

local listing = require "lunode.repl.listing"
local probe = require "lunode.probe"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local MAX_SECONDS, SHOWN, BETWEEN_YIELDS = 600, 20, 100
local MAIN_THREAD = 1 -- its key in the registry

---@class lunode.repl.profile
---@field seconds number  for which samples were taken
---@field cpu number  seconds of processor time in the samples
---@field functions { name: string, self: number, total: number }[]  seconds without and with callees, by `self`
---@field folded string  one line per stack: its functions from the outermost, separated by ";", and its ticks
---@field file string?  that has `folded`
---@field dropped number  seconds of processor time that are missing, because the samples had reached their size limit

local function sample(seconds)
  probe.start_sampling()
  local guard <close> = setmetatable({}, { __close = probe.stop_sampling }) -- luacheck: ignore 211
  probe.attach(debug.getregistry()[MAIN_THREAD])
  task.sleep(seconds)
  return probe.stop_sampling()
end

-- The ticks of each stack. A function has the first name by which it was called; a tail call gives it none.
local function count_stacks(samples)
  local ticks_of, name_of, count = {}, {}, 0
  for ticks, frames in samples:gmatch "(%d+)([^\n]*)\n" do
    local places = {}
    for name, source, line in frames:gmatch "\t([^\t]*)\t([^\t]*)\t(%-?%d+)" do
      local place = line == "-1" and (name ~= "" and name .. " [C]" or "[C]")
        or ("%s:%s"):format(listing.short_path(source), line)
      place = place:gsub(";", ",")
      name_of[place] = name_of[place] or line ~= "-1" and name:find "^[%w_]+$" and name .. " " .. place or nil
      table.insert(places, 1, place)
    end
    local stack = places[1] and table.concat(places, ";") or "[C]"
    ticks_of[stack], count = (ticks_of[stack] or 0) + tonumber(ticks), count + 1
    if count % BETWEEN_YIELDS == 0 then
      task.yield()
    end
  end
  return ticks_of, name_of
end

local function summarize(samples, tick)
  local ticks_of, name_of = count_stacks(samples)
  local cpu, functions, by_name, folded = 0, {}, {}, {}
  for i, places in ipairs(sorted.keys(ticks_of)) do
    local stack, seconds, seen = places:gsub("[^;]+", name_of), ticks_of[places] * tick, {}
    for name in stack:gmatch "[^;]+" do
      if not by_name[name] then
        by_name[name] = { name = name, self = 0, total = 0 }
        functions[#functions + 1] = by_name[name]
      end
      local record = by_name[name]
      record.total, seen[name] = record.total + (seen[name] and 0 or seconds), true
    end
    local innermost = by_name[stack:match "^.*;(.*)" or stack]
    innermost.self = innermost.self + seconds
    cpu, folded[i] = cpu + seconds, ("%s %d\n"):format(stack, ticks_of[places])
    if i % BETWEEN_YIELDS == 0 then
      task.yield()
    end
  end
  table.sort(functions, function(a, b)
    return a.self > b.self or a.self == b.self and a.name < b.name
  end)
  return { cpu = cpu, functions = functions, folded = table.concat(folded) }
end

---@param profile lunode.repl.profile
local function format(profile)
  local head = ("%.2f s of CPU time in %g s%s"):format(profile.cpu, profile.seconds,
    profile.dropped > 0 and ("; %.2f s more were dropped, so take a shorter profile"):format(profile.dropped) or "")
  head = head .. (profile.file and "; the stacks are in " .. profile.file or "")
  return head .. "\n" .. listing.columns(profile.functions, { "SELF", "TOTAL", "FUNCTION" }, function(record)
    return {
      ("%5.1f%%"):format(100 * record.self / profile.cpu), ("%5.1f%%"):format(100 * record.total / profile.cpu),
      record.name,
    }
  end, SHOWN)
end

---Takes a profile. To be called in a task.
---@param seconds? number  (default 5)
---@param path? string  of a file for the folded stacks
---@param timeout? number  seconds that the evaluation may take
---@param member? string  goes into the name of the file, because members may share a directory
---@return lunode.repl.profile
function M.take(seconds, path, timeout, member)
  seconds = seconds or 5
  if type(seconds) ~= "number" or not (seconds > 0 and seconds <= MAX_SECONDS) then
    error(("profile: seconds must be above 0 and at most %d, got %s"):format(MAX_SECONDS, tostring(seconds)), 0)
  elseif timeout and seconds >= timeout then
    error(("profile: an evaluation may take %g s; attach with a longer --timeout"):format(timeout), 0)
  elseif path ~= nil and type(path) ~= "string" then
    error(("profile: the second argument is the path of a file, got a %s"):format(type(path)), 0)
  end
  local samples, tick, dropped = sample(seconds)
  local profile = summarize(samples, tick)
  profile.seconds, profile.dropped = seconds, dropped * tick
  if path and member then
    local stem, extension = path:match "^(.*[^/.])(%.%w+)$"
    path = ("%s.%s%s"):format(stem or path, member:gsub("[^%w_-]", "_"), extension or "")
  end
  profile.file = path
  if path then
    local file, err = io.open(path, "wb")
    if not (file and file:write(profile.folded) and file:close()) then
      error("profile: cannot write the folded stacks: " .. (err or path), 0)
    end
  end
  return listing.new(profile, format)
end

return M
