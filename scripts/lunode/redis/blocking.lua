-- Tells from a command's arguments how long a Redis server may block before it replies.

local keyword = require("lunode.redis.session").keyword

local M = {}

-- The position of the timeout (-1 is the last argument), and its unit in seconds.
local TIMEOUTS = {
  BLPOP = { -1, 1 }, BRPOP = { -1, 1 }, BRPOPLPUSH = { -1, 1 }, BLMOVE = { -1, 1 }, BZPOPMIN = { -1, 1 },
  BZPOPMAX = { -1, 1 }, BLMPOP = { 2, 1 }, BZMPOP = { 2, 1 }, WAIT = { -1, 0.001 }, WAITAOF = { -1, 0.001 },
}

-- The number of arguments after each option of XREAD and XREADGROUP.
local READ_OPTIONS = { GROUP = 2, COUNT = 1, BLOCK = 1, NOACK = 0 }

---@param command lunode.redis.command
---@return string|integer|nil milliseconds
local function block_option(command)
  local i, found = 2, nil
  while READ_OPTIONS[keyword(command, i)] do
    found = keyword(command, i) == "BLOCK" and command[i + 1] or found
    i = i + 1 + READ_OPTIONS[keyword(command, i)]
  end
  return found
end

---@param command lunode.redis.command
---@return number seconds  0 if the command does not block; math.huge if it blocks without a limit
function M.seconds(command)
  local name = keyword(command)
  local rule, timeout, unit = TIMEOUTS[name], nil, 0.001
  if rule then
    timeout, unit = tonumber(command[rule[1] == -1 and #command or rule[1]]), rule[2]
  elseif name == "XREAD" or name == "XREADGROUP" then
    timeout = tonumber(block_option(command))
  end
  return timeout == 0 and math.huge or math.max(0, (timeout or 0) * unit)
end

return M
