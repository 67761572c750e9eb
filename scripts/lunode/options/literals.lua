-- What was typed after `key =` in a config file. Lua reads 10,000 as two values, 2024-06-20 as a subtraction and 007 as
-- 7, so the parser compares the value with its source.

local M = {}

-- The text with each string as "" and without comments. Lines keep their numbers.
local function skeleton(text)
  local parts, at = {}, 1
  while true do
    local first = text:find("[-\"'[]", at)
    if not first then
      return table.concat(parts) .. text:sub(at)
    end
    local mark, is_comment, last = text:sub(first, first), text:sub(first, first + 1) == "--", first
    local level = text:match("^%[(=*)%[", is_comment and first + 2 or first)
    if level then
      last = select(2, text:find("]" .. level .. "]", first, true)) or #text
    elseif is_comment then
      last = (text:find("\n", first, true) or #text + 1) - 1
    elseif mark == '"' or mark == "'" then
      repeat
        last = text:find("[\\" .. mark .. "]", last + (text:sub(last, last) == "\\" and 2 or 1)) or #text
      until last == #text or text:sub(last, last) == mark
    end
    local newlines = text:sub(first, last):gsub("[^\n]", "")
    parts[#parts + 1] = text:sub(at, first - 1) .. (last == first and mark or is_comment and " " or '""') .. newlines
    at = last + 1
  end
end

local function has_second_value(rest)
  return rest:gsub("%s+", " "):gsub(" ?([*+/^-]) ?", "%1"):find "^%s*[%w_.\"()*+/^-]+%s*,%s*[%w\"]"
end

---Sets `typed` and the line in the entries whose number was not typed as Lua prints it.
---@param entries lunode.options.config_entry[]
---@param text string
---@param path string
---@return string? err  a value has a comma, after which Lua has ignored the rest
function M.annotate(entries, text, path)
  local by_line, by_key, number = {}, {}, 0
  for line in skeleton(text):gmatch "([^\n]*)\n?" do
    number = number + 1
    for first, key, after in line:sub(1, 4096):gmatch "()%f[%w_]([%a_][%w_]*)%s*=()%f[^=]" do
      local rest = line:sub(after, after + 4096):gsub("%b()", "()"):gsub("%b{}", "()")
      rest = rest:match "^[^;}]*":gsub("%s[%a_][%w_]*%s*=[^=].*", "")
      local found = { where = path .. ":" .. number, is_listed = line:sub(1, first - 1):find ",%s*$", rest = rest }
      by_line[found.where .. key], by_key[key] = found, found
    end
  end
  for _, entry in ipairs(entries) do
    local is_returned = entry.where == path
    local found = is_returned and by_key[entry.key] or by_line[entry.where .. tostring(entry.key)]
    if found and not is_returned and not found.is_listed and has_second_value(found.rest) then
      return ("%s: %s has a comma, after which Lua ignores the rest; write a number as 10000 or 0.75, and put text in "
        .. "quotes"):format(found.where, entry.key)
    elseif found and (is_returned or not found.is_listed) then
      local typed = found.rest:match "^%s*(%-?[%d.][%w./-]*)%s*,?%s*$"
      local chunk = typed and load("return " .. typed, "=typed", "t", {})
      if chunk and typed ~= tostring(entry.value) and select(2, pcall(chunk)) == entry.value then
        entry.typed, entry.where = typed, found.where
      end
    end
  end
end

return M
