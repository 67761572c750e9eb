-- Decides which versions of lunode may work with this one, as members of a cluster or as a tool and a node. Each side
-- refuses only versions that are too old for it, because only the newer side can know that. Stored data are not
-- affected: those of every version open.

local version = require "lunode.version"

local M = {}

M.OLDEST = "0.12.0"

---Returns a number by which versions compare, and the version without any suffix.
---@param text any
---@return integer? rank  nil if the text is not a version
---@return string? numbers
local function parse(text)
  if type(text) ~= "string" then
    return nil
  end
  local numbers, major, minor, patch = text:match "^((%d%d?%d?)%.(%d%d?%d?)%.(%d%d?%d?))%f[%D]"
  if not numbers then
    return nil
  end
  return (tonumber(major, 10) * 1000 + tonumber(minor, 10)) * 1000 + tonumber(patch, 10), numbers
end

---Returns the reason to refuse another process. Both processes report it, so it does not say which one is speaking.
---@param theirs any  the version that the other process has sent
---@return string? reason
function M.refusal(theirs)
  local rank, numbers = parse(theirs)
  if not rank then
    return ("lunode %s has received no valid version from the other side"):format(version)
  elseif rank < parse(M.OLDEST) then
    return ("lunode %s is too old for lunode %s, which needs %s or later"):format(numbers, version, M.OLDEST)
  end
end

return M
