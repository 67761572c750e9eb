-- The spellings of booleans and sizes, for options, settings and parameters alike.

local M = {}

local BOOLEANS = {
  yes = true, on = true, ["true"] = true, ["1"] = true, no = false, off = false, ["false"] = false, ["0"] = false,
}

---@param text string
---@return boolean?
function M.yes_no(text)
  return BOOLEANS[string.lower(text)] -- strings have no methods while a config file runs
end

M.SIZES = { [""] = 1, b = 1, k = 1000, kb = 1 << 10, m = 1000000, mb = 1 << 20, g = 1000000000, gb = 1 << 30 }

---Bytes, with the units of Redis: 100, 512m, 1.5gb.
---@param low? integer  (default 0)
---@param high? integer
---@return fun(text: string): integer?
function M.size(low, high)
  return function(text)
    local digits, unit = (text == "" and "0" or text):lower():match "^([%d.]+)%s*(%a*)$"
    local number, scale = tonumber(digits), M.SIZES[unit]
    local bytes = number and scale and number <= math.maxinteger // scale and math.floor(number * scale)
    return bytes and bytes >= (low or 0) and bytes <= (high or bytes) and math.tointeger(bytes) or nil
  end
end

return M
