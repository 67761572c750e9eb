-- Which arguments of commands nobody is to see in MONITOR and SLOWLOG: passwords, as in Redis.
local M = {}

local REDACTED = "(redacted)"

-- Parameters of CONFIG SET.
local PASSWORDS = { requirepass = true, masterauth = true, masteruser = true, ["tls-key-file-pass"] = true,
  ["tls-client-key-file-pass"] = true }

local function is_auth(word)
  return word ~= nil and word:upper() == "AUTH"
end

local tests = {
  ["acl|setuser"] = function(_, i)
    return i > 1
  end,
  auth = function()
    return true
  end,
  hello = function(args, i)
    return i > 2 and (is_auth(args[i - 1]) or is_auth(args[i - 2]))
  end,
  ["config|set"] = function(args, i)
    return i > 2 and i % 2 == 1 and PASSWORDS[args[i - 1]:lower()] ~= nil
  end,
}

---An argument of a command, or what stands for it.
---@param entry lunode.kv.entry
---@param args string[]
---@param i integer
---@return string
function M.shown(entry, args, i)
  local is_secret = tests[entry.name]
  return is_secret and is_secret(args, i) and REDACTED or args[i]
end

return M
