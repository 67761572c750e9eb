-- The prompt's errors(): the errors that the script has raised, caught or not. bindings/limits/errors.c counts them.

local hash = require "lunode.hash"
local probe = require "lunode.probe"

local M = {}

local MAX_FRAMES, MAX_LEVELS, SHOWN = 3, 20, 20
local MAX_VERSIONS = 4 -- of the code at one line

---@class lunode.repl.error
---@field place string
---@field count? integer
---@field last? integer  seconds since the epoch
---@field message string?  of a recent example
---@field frames { place: string, name: string?, locals: string[] }[]?  of that example, innermost first

-- By the index of a place: an example for each function that has had this line, the latest first. After a reload, a
-- line may belong to other code, whose errors are others.
local places = {} ---@type table[]

-- Adds the errors since the last example to that example.
local function catch_up(examples, count)
  if examples[1] then
    examples[1].count = examples[1].count + count - examples.counted
    examples.counted = count
  end
end

local function example_for(index, fn)
  local place, count, last = probe.get_errors(index)
  if count == 1 or not places[index] or places[index].place ~= place then
    places[index] = { place = place, counted = 0 }
  end
  local examples, example = places[index], { code = hash.of(0, string.dump(fn, true)), count = 0, last = last }
  catch_up(examples, count - 1)
  for i, older in ipairs(examples) do
    if older.code == example.code then
      example.count = table.remove(examples, i).count
      break
    end
  end
  table.insert(examples, 1, example)
  examples[MAX_VERSIONS + 1] = nil
  return example
end

-- This runs in the middle of the script's code. It keeps only text, so that none of the script's objects stays alive.
local function keep_example(index, thread, first, err)
  local example = example_for(index, debug.getinfo(thread, first, "f").func)
  local locals = require "lunode.repl.tools.locals"
  local frames, mask = {}, require("lunode.repl.tools.masks").new(nil, thread)
  for level = first, first + MAX_LEVELS do
    local info = debug.getinfo(thread, level, "Sln")
    if not info or #frames == MAX_FRAMES then
      break
    end
    local place = info.source:find "^@" and locals.place(info.source, info.currentline)
    if place then
      local texts, count = mask:locals(thread, level, true)
      frames[#frames + 1] = { place = place, name = info.name, texts = texts, local_count = count }
    end
  end
  example.message, example.frames = mask:error(err), frames
end

local MAX_ADDED = 100
local added = {} ---@type lunode.repl.error[]  the most recent last

---Records an error of another process, such as a worker.
---@param place string
---@param message string
function M.add(place, message)
  local count = 1
  for i, other in ipairs(added) do
    if other.place == place then
      count = table.remove(added, i).count + 1
    end
  end
  message = require("lunode.repl.tools.masks").new():error(message)
  table.insert(added, { place = place, count = count, last = os.time(), message = message })
  if #added > MAX_ADDED then
    table.remove(added, 1)
  end
end

function M.start()
  probe.watch_errors(keep_example)
end

-- Selects the locals, and the upvalues that each frame's line names. It reads files, which keep_example must not do.
local function frames_of(example, files)
  local frames = {}
  for i, frame in ipairs(example.frames) do
    local file, line = frame.place:match "^(.*):(%d+)$"
    files[file] = files[file] or require("lunode.repl.source_lines").lines_of(file)
    local code = (files[file][tonumber(line)] or ""):gsub("[%w_]+%.[%w_]+ ?[({\"']", " ") -- calls of a module
      :gsub("%f[.:][.:][%w_]+", "") -- fields
    local locals = {}
    for n, text in ipairs(frame.texts) do
      local is_shown = n <= frame.local_count or code:find("%f[%w_]" .. text:match "^[%w_]*" .. "%f[^%w_]")
      locals[#locals + 1] = is_shown and text or nil
    end
    frames[i] = { place = frame.place, name = frame.name, locals = locals }
  end
  return frames
end

local function format(list, member)
  local lines = {}
  for i = 1, math.min(#list, SHOWN) do
    local one = list[i]
    lines[#lines + 1] = ("%s: %s"):format(one.place, one.message or "(no example)")
    lines[#lines + 1] = ("  %d time%s, last %d s ago"):format(one.count, one.count == 1 and "" or "s",
      os.time() - one.last)
    for _, frame in ipairs(one.frames or {}) do
      lines[#lines + 1] = ("  %s%s  %s"):format(frame.place, frame.name and " in " .. frame.name or "",
        table.concat(frame.locals, ", ")):gsub(" +$", "")
    end
  end
  lines[#lines + 1] = require("lunode.repl.listing").rest(#list, SHOWN)
  lines[#lines + 1] = not list[1] and "no errors" or nil
  lines[#lines + 1] = member and ("this covers only %s; the other members have their own errors")
    :format(member) or nil
  return table.concat(lines, "\n")
end

---@param member? string  of a cluster, if the operator sees no other
---@return lunode.repl.error[]  the most recent first
function M.list(member)
  pcall(error) -- proves that this process sees errors
  local list, files = {}, {}
  for index = 1, math.maxinteger do
    local place, count, last = probe.get_errors(index)
    local examples = places[index]
    if not place then
      break
    elseif not examples or examples.place ~= place then
      examples = { { count = 0 }, counted = 0 }
    end
    catch_up(examples, count)
    examples[1].last = last
    for _, example in ipairs(examples) do
      list[#list + 1] = { place = place, count = example.count, last = example.last, message = example.message,
        frames = example.frames and frames_of(example, files) }
    end
  end
  table.move(added, 1, #added, #list + 1, list)
  table.sort(list, function(a, b) return a.last > b.last or a.last == b.last and a.place < b.place end)
  return require("lunode.repl.listing").new(list, function() return format(list, member) end)
end

return M
