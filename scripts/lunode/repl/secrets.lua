-- Tells what looks as if it had a password in it: for what is kept of it, in files and logs. A guess, on the safe side.
-- And keeps the secrets that are known out of values that are shown.

local M = {}

local PATTERNS = { "%f[%w_]auth%f[^%w_]", "requirepass", "masterauth", "passw", "passphrase", "secret", "token" }

---@param text string
---@return boolean
function M.is_likely(text)
  text = text:lower()
  for _, pattern in ipairs(PATTERNS) do
    if text:find(pattern) then
      return true
    end
  end
  return false
end

local known = {} -- functions that know some

---From now on a string is not shown where `is_secret(text)`.
---@param is_secret fun(text: string): boolean
function M.hide(is_secret)
  known[#known + 1] = is_secret
end

---@param text string
---@return string  to be shown in its place
function M.shown(text)
  for _, is_secret in ipairs(known) do
    if is_secret(text) then
      return "(redacted)"
    end
  end
  return require("lunode.secrets").redact(text)
end

return M
