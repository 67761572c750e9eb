-- Recognizes the files that may have a secret. A release must not take those unasked, because it goes into the log, to
-- all members and into every backup.

local file_io = require "lunode.file_io"

local M = {}

M.URL_WITH_PASSWORD = "://[^/@%s]*:[^/@%s]+@"

local PRIVATE_KEY = "%-%-%-%-%-BEGIN [%u%d ]*PRIVATE KEY%-%-%-%-%-[%s\\]+%w" -- a library has the marker without a key
local WORDS = { "secret", "token", "password", "passwd", "requirepass", "credential", "apikey", "api_key", "api-key" }
local READABLE_BY_OTHERS = 4

---@param text string
---@return boolean
function M.has_private_key(text)
  return text:find("PRIVATE KEY-----", 1, true) ~= nil and text:find(PRIVATE_KEY) ~= nil
end

local function is_protected(path)
  local is_simulated = rawget(file_io, "readdir") -- such a disk has no modes
  local status = not is_simulated and require("lunode.posix").stat(path)
  return status and status.mode & READABLE_BY_OTHERS == 0
end

local function has_secret_name(name)
  for _, word in ipairs(WORDS) do
    if name:find(word, 1, true) then
      return true
    end
  end
  return ("/" .. name):find "/%.[^./]" or name:find "%f[%a]key$"
end

-- As in `password = "…"`, or `"password": "…"`.
local function sets_secret(text)
  for _, word in ipairs(WORDS) do
    if text:find(word, 1, true) and text:find(word:gsub("%-", "%%-") .. "[\"']?[ \t]*[:=]") then
      return true
    end
  end
  return false
end

---Whether the name, the mode or the contents of a data file suggest a secret.
---@param name string  relative to the project
---@param path string  on the disk
---@param text string
---@return boolean
function M.is_likely_secret(name, path, text)
  return not not (has_secret_name(name:lower()) or is_protected(path) or M.has_private_key(text)
    or text:find("://", 1, true) and text:find(M.URL_WITH_PASSWORD) or sets_secret(text:lower()))
end

return M
