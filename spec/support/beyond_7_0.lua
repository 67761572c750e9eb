-- Where the node follows a later Redis than 7.0, which is Debian's. The comparisons with Debian's server excuse exactly
-- these differences; spec/kv/commands/recent_commands_spec.lua tests them.
local M = {}

M.VERSION = "7.4.0"

---Added fields of CLIENT LIST and XINFO.
M.FIELDS = { watch = true, ["lib-name"] = true, ["lib-ver"] = true, inactive = true, ["active-time"] = true }

---Whether the `lag` of a consumer group is a correction of Redis 7.0's, which includes entries that were trimmed before
---the group read them, and can be null for an empty stream.
---@param old any  Redis 7.0's
---@param new any
function M.is_corrected_lag(old, new)
  if math.type(old) ~= "integer" then
    return new == 0
  end
  return math.type(new) == "integer" and new >= 0 and new < old
end

---Whether a command was added.
---@param name string
function M.is_added(name)
  require "lunode.kv"
  return require("lunode.kv.command").resolve(name).options.gated
end

---Added options, as redis-cli shows them in a command's usage.
M.OPTIONS = {
  ["client|kill"] = "|[MAXAGE maxage]", hscan = " [NOVALUES]", set = "|IFEQ comparison-value",
  zrank = " [WITHSCORE]", zrevrank = " [WITHSCORE]",
}

---Whether a command is ZRANK or ZREVRANK with an option, which Redis 7.0 refuses by the number of arguments.
---@param command string[]
function M.has_rank_option(command)
  local name = command[1]:upper()
  return #command == 4 and (name == "ZRANK" or name == "ZREVRANK")
end

local ALLOWED_IN_SCRIPTS = { blmove = true, blpop = true, brpop = true, brpoplpush = true, bzpopmax = true,
  bzpopmin = true }

---Changes an element of Redis 7.0's COMMAND INFO to that of Redis 7.4.
---@param info any[]
---@return any[] info
function M.update_info(info)
  local name, flags = info[1], info[3]
  if name == "zrank" or name == "zrevrank" then
    info[2] = -3
  elseif name == "module|list" or name == "module|help" then -- a difference that docs/compatibility.md states
    table.insert(flags, { ok = "no_multi" })
  end
  for i = #flags, 1, -1 do
    if ALLOWED_IN_SCRIPTS[name] and flags[i].ok == "noscript" then
      table.remove(flags, i)
    end
  end
  return info
end

-- The notes of key specifications are prose, and our own.
function M.without_notes(info)
  for _, spec in ipairs(info[9]) do
    if spec[1] == "notes" then
      spec[2] = ""
    end
  end
  return info
end

return M
