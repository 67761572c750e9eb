-- What was typed after `key =` in a config file. Lua reads 10,000 as two values, 2024-06-20 as a subtraction and 007 as
-- 7, so the parser compares the value with its source.

local tokens = require "lunode.util.tokens"

local M = {}

local ASSIGNMENT = "()%f[%w_]([%a_][%w_]*)%s*=()%f[^=]"

-- The text with each string as "" and without comments. Lines keep their numbers. A comment that looks like the rest
-- of a number, as in 1234--5678, leaves a "!".
local function skeleton(text)
  local parts, at = {}, 1
  while true do
    local first = text:find("[-\"'[]", at)
    if not first then
      return table.concat(parts) .. text:sub(at)
    end
    local mark, is_comment = text:sub(first, first), text:sub(first, first + 1) == "--"
    local last = tokens.last_byte(text, first)
    local newlines = text:sub(first, last):gsub("[^\n]", "")
    local gap = is_comment and (text:sub(first - 1, last):find "^%d%-%-%d[%d-]*[%s,;]*$" and "!" or " ")
    parts[#parts + 1] = text:sub(at, first - 1) .. (last == first and mark or gap or '""') .. newlines
    at = last + 1
  end
end

local function has_second_value(rest)
  return rest:gsub("%s+", " "):gsub(" ?([*+/^-]) ?", "%1"):find "^%s*[%w_.\"()*+/^-]+%s*,%s*[%w\"]"
end

-- Each `key =` of the text, by key: its line, the text up to the next one, and whether it is part of a list.
local function assignments(text)
  local by_key, line, from = {}, 1, 1
  for first, key, after in text:gmatch(ASSIGNMENT) do
    local between = text:sub(from, first - 1)
    line = line + select(2, between:gsub("\n", ""))
    from = first
    local before = (between:reverse():match "%S+" or ""):reverse()
    local last = (text:find(ASSIGNMENT, after) or #text + 1) - 1
    by_key[key] = by_key[key] or {}
    table.insert(by_key[key], {
      line = line, first = after, last = last, is_listed = before:find "[,{]$" or before == "local",
    })
  end
  return by_key
end

-- Lua reports the line on which an assignment ends, so it is the last one that begins at or before that line.
local function last_up_to(list, line)
  local low, high = 0, #list
  while low < high do
    local middle = (low + high + 1) // 2
    low, high = list[middle].line <= line and middle or low, list[middle].line <= line and high or middle - 1
  end
  return list[low]
end

-- The source of each value in assignments such as `a, b = 1, 2`, by "LINE key".
local function listed_values(text)
  local sources, number = {}, 0
  for line in text:gmatch "([^\n]*)\n?" do
    number = number + 1
    for statement in line:sub(1, 4096):gsub("%b()", "()"):gsub("%b{}", "()"):gmatch "[^;]+" do
      local names, values = statement:match "^([%w_%s]+,[%w_%s,]+)=(.*)"
      local next_value = (values or ""):gmatch "[^,]+"
      for name in (names and names .. "," or ""):gmatch "%f[%w_]([%w_]+)%s*," do
        sources[number .. " " .. name] = next_value()
      end
    end
  end
  return sources
end

local function set_typed(entry, source, where)
  local typed = (source .. " ,"):match "^%s*(%-?[%d.][%w./-]*)%f[%s,]%s*[,%a_]"
  local chunk = typed and load("return " .. typed, "=typed", "t", {})
  if chunk and (typed ~= tostring(entry.value) or math.type(entry.value) == "float")
    and select(2, pcall(chunk)) == entry.value then
    entry.typed, entry.where = typed, where
  end
end

-- Whether the last two assignments of a key are fields of one table.
local function is_duplicate(text, list)
  local earlier, last = list[#list - 1], list[#list]
  return earlier and text:find("^[^{]*}", earlier.first) and not text:sub(earlier.first, last.first):find "}" and true
end

---Sets `typed` and the line in the entries whose number is a float, or was not typed as Lua prints it.
---Also sets `is_conditional` and `is_duplicate`.
---@param entries lunode.options.config_entry[]
---@param text string
---@param path string
---@return string? err  a value has a comma or --, after which Lua has ignored the rest
function M.annotate(entries, text, path)
  text = skeleton(text)
  local cut = text:find("!", 1, true)
  if cut then
    return ("%s:%d: Lua ignores the digits after --; put text in quotes, or a space before a comment"):format(path,
      select(2, text:sub(1, cut):gsub("\n", "")) + 1)
  end
  local by_key, listed = assignments(text), listed_values(text)
  local has_condition = text:find "%f[%w_]if%f[^%w_]" ~= nil
  for _, entry in ipairs(entries) do
    local is_returned = entry.where == path
    entry.is_conditional = has_condition or nil
    entry.is_duplicate = is_returned and is_duplicate(text, by_key[entry.key] or {}) or nil
    local found = last_up_to(by_key[entry.key] or {}, is_returned and math.huge or tonumber(entry.where:match "%d+$"))
    local source = not is_returned and listed[("%s %s"):format(entry.where:match "%d+$", entry.key)]
    if source then
      set_typed(entry, source, entry.where)
    elseif found and (is_returned or not found.is_listed) then
      local where = path .. ":" .. found.line
      found.rest = found.rest or text:sub(found.first, math.min(found.last, found.first + 4096)):gsub("%b()", "()")
        :gsub("%b{}", "()"):match "^[^;}]*"
      if not is_returned and has_second_value(found.rest) then
        return ("%s: %s has a comma, after which Lua ignores the rest; write a number as 10000 or 0.75, and put text "
          .. "in quotes"):format(where, entry.key)
      end
      set_typed(entry, found.rest, where)
    end
  end
end

---The local variables that are set and never read, and so were probably meant as settings.
---@param text string
---@return table<string, boolean>
function M.unused_locals(text)
  local is_unused, previous = {}, nil
  for word in skeleton(text):gmatch "[%w_]+" do
    is_unused[word], previous = previous == "local", word
  end
  return is_unused
end

return M
