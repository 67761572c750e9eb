-- What the rules of a user permit, as far as it does not matter what the commands are. Changes no rules.
local glob = require "lunode.glob"
local rules = require "lunode.acl.rules"

local M = {}

---Takes as long for a wrong first byte as for a wrong last one.
---@param user lunode.acl.user
---@param password string
---@return boolean
function M.is_right(user, password)
  local given, right = user.passwords[1] and rules.sha256(password), user.nopass
  for _, one in ipairs(user.passwords) do
    right = require("lunode.mac").equal(one, given) or right
  end
  return right
end

---Whether a selector permits to use a key.
---@param selector lunode.acl.selector
---@param key string
---@param reads boolean
---@param writes boolean
---@return boolean
function M.may_use(selector, key, reads, writes)
  for i = 1, #selector.keys do
    local one = selector.keys[i]
    if (one.read or not reads) and (one.write or not writes) and glob.match(one.text, key) then
      return true
    end
  end
  return false
end

local RANK = { command = 1, key = 2, channel = 3 }

---What keeps a user from something. nil: nothing, as one of the selectors permits it.
---@param user lunode.acl.user
---@param fault_of fun(selector: lunode.acl.selector, what: any, args: any[]): string?, integer?  the same for one
---@param what any
---@param args any[]
---@return "command"|"key"|"channel"|nil fault
---@return integer? at  which argument
function M.fault(user, fault_of, what, args)
  local worst, worst_at = "command", 0
  for i = 1, #user.selectors do
    local fault, at = fault_of(user.selectors[i], what, args)
    if not fault then
      return nil
    elseif RANK[fault] > RANK[worst] or fault == worst and at > worst_at then
      worst, worst_at = fault, at
    end
  end
  return worst, worst_at
end

return M
