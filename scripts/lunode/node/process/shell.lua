-- Runs shell commands for the file operations that Lua lacks. They block the event loop.

local M = {}

---A word for the shell.
---@param text string
---@return string
function M.quote(text)
  return "'" .. text:gsub("'", "'\\''") .. "'"
end

---The first of some paths that exists and is not a regular file. To open a pipe or a terminal can block for ever.
---@param paths table<integer, string>  may have gaps
---@return string? path
function M.first_special(paths)
  local words = {}
  for _, index in ipairs(require("lunode.sorted").keys(paths)) do
    words[#words + 1] = M.quote(paths[index])
  end
  local found = words[1] and M.run(('for f in %s; do if [ -e "$f" ] && [ ! -f "$f" ] && [ ! "$f" -ef /dev/null ]; '
    .. 'then printf %%s "$f"; break; fi; done'):format(table.concat(words, " ")))
  return found ~= "" and found or nil
end

---What a command of the shell prints, without the last newline; nil and what it says where it fails.
---@param line string
---@return string? output, string? err
function M.run(line)
  local pipe = assert(io.popen("{ " .. line .. "\n} 2>&1", "r"))
  local output = pipe:read("a"):gsub("\n$", "")
  if pipe:close() then
    return output
  end
  return nil, output
end

return M
