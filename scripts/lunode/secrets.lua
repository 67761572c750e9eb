-- The values of a script's secret settings, so that the process can redact them from what it logs, shows or stores as
-- an error. It finds a secret only verbatim, not encoded or in part.

local M = {}

local MIN_LENGTH = 4 -- bytes; a shorter string occurs in too much other text

local known = {} ---@type string[]  longest first, because one secret may contain another

---@param text string
---@return string
function M.redact(text)
  for _, secret in ipairs(known) do
    local first, last = text:find(secret, 1, true)
    local parts, from = first and {}, 1
    while first do
      parts[#parts + 1], from = text:sub(from, first - 1), last + 1
      first, last = text:find(secret, from, true)
    end
    text = parts and table.concat(parts, "(redacted)") .. "(redacted)" .. text:sub(from) or text
  end
  return text
end

---A secret stays redacted after a reload has replaced it.
---@param secret string?
function M.add(secret)
  if not secret or #secret < MIN_LENGTH then
    return
  end
  local at = 1
  while known[at] and #known[at] >= #secret do
    if known[at] == secret then
      return
    end
    at = at + 1
  end
  table.insert(known, at, secret)
end

return M
