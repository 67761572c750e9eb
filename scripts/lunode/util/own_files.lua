-- Tells lunode's own Lua files from those of a script. Only the directory that this file was loaded from counts,
-- because a script may also be in a directory named "lunode", such as /etc/lunode.

local M = {}

---The start of the chunk name of each of lunode's files, such as "@/usr/share/lua/5.4/lunode/".
M.PREFIX = debug.getinfo(1, "S").source:match "^(.*/)util/own_files%.lua$" or "\0"
local PREFIX = M.PREFIX

---The entry of `package.path` that has lunode, such as "/usr/share/lua/5.4/".
---@type string?
M.ROOT = PREFIX:match "^@(.*/)lunode/$"

---@param source string  a chunk name, as `debug.getinfo` gives it
---@param folder? string  such as "sim/": only the files whose path starts with this count
---@return string? path  within lunode, such as "sim/os/loop.lua"; nil for any other chunk
function M.path(source, folder)
  local prefix = folder and PREFIX .. folder or PREFIX
  if source:sub(1, #prefix) ~= prefix then
    return nil
  end
  return source:sub(#PREFIX + 1)
end

---As `path`, for the name of a file in a message or a traceback. Lua shortens a long one to "..." and its end.
---@param file string
---@param folder? string
---@return string? path
function M.path_in_message(file, folder)
  local ending = file:match "^%.%.%.(.*)"
  if not ending then
    return M.path("@" .. file, folder)
  end
  local source = PREFIX .. (ending:match "^.*/lunode/(.*)$" or "")
  return source:sub(-#ending) == ending and M.path(source, folder) or nil
end

---@param message string
---@param folder? string
---@return string? rest  of a message that starts with a position in one of lunode's files
function M.without_position(message, folder)
  local file, rest = message:match "^([^\n]-%.lua):%d+: (.*)$"
  if file and M.path_in_message(file, folder) then
    return rest
  end
  return nil
end

---As `without_position`, for a message that was raised again: the position may be anywhere in its first line.
---@param message string
---@param folder? string
---@return string? rest
function M.after_position(message, folder)
  for text, after in message:match("^[^\n]*"):gmatch "(.-%.lua):%d+: ()" do
    if M.path_in_message(text, folder) or M.path_in_message(text:match "%S+$", folder) then
      return message:sub(after)
    end
  end
  return nil
end

---Finds the innermost function on the stack that belongs to a script.
---@param level integer  as for `debug.getinfo`: the search starts there
---@return string? position  "FILE:LINE"
function M.script_position(level)
  for at = level + 1, math.maxinteger do
    local frame = debug.getinfo(at, "Sl")
    if not frame then
      return nil
    elseif frame.currentline > 0 and not M.path(frame.source) then
      return ("%s:%d"):format(frame.short_src, frame.currentline)
    end
  end
end

return M
