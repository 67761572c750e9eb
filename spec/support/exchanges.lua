-- Runs a written exchange (spec.support.commands_fixed) on redis-server and on a node, and compares every reply.
local compare = require "spec.support.compare"
local fixed = require "spec.support.commands_fixed"

local M = {}

---By subject, the exchanges that leave a server's settings as they were, so that they can share one. An exchange with
---the field `standalone` or `unsharded` does not run in the other topologies, and the field says why. One with
---`needs_cross_slot` runs standalone and with --cross-slot.
M.SUBJECTS = {
  { "connections", require "spec.support.commands_connection" },
  { "clients", require "spec.support.commands_client" },
  { "scripts", require "spec.support.commands_scripting" },
  { "users", require "spec.support.commands_acl" },
}

local ESCAPES = { ["\r"] = "\\r", ["\n"] = "\\n" }

-- What has come to the connections that nobody has read: after a last reply there is nothing under way.
local function rest(clients)
  local list = {}
  for who, client in pairs(clients) do
    client:send "PING (end)\r\n"
    local bytes
    repeat
      bytes = client:reply_bytes()
      list[#list + 1] = who .. ": " .. bytes
    until bytes:find("(end)", 1, true)
    client:close()
  end
  table.sort(list)
  return table.concat(list)
end

local function agree(step, a, b)
  return a == b or step.excused and compare.agree(step.words or { "(message)" }, a, b)
end

local function quote(bytes)
  return (bytes:gsub("[^ -~]", function(c)
    return ESCAPES[c] or ("\\x%02x"):format(c:byte())
  end))
end

local function told(what, a, b)
  return ("%s\nredis-server: %s\nthe node:     %s"):format(what, quote(a), quote(b))
end

---The first difference as text, or nil. `real` comes first: where nothing comes from it, the exchange itself is wrong.
---@param mangle? fun(words: string[], reply: string): string  changes the node's replies
function M.find_difference(real, node, text, mangle)
  local theirs, ours = {}, {}
  for _, server in ipairs { real, node } do
    local control = server:client()
    control:pipeline { { "FLUSHALL" }, { "SCRIPT", "FLUSH" }, { "FUNCTION", "FLUSH" } }
    for _, name in ipairs(control:call("ACL", "USERS")) do
      if name ~= "default" then
        control:call("ACL", "DELUSER", name)
      end
    end
    control:close()
  end
  for _, step in ipairs(fixed.read(text)) do
    local a = fixed.take(real, theirs, step)
    local ok, b = pcall(fixed.take, node, ours, step)
    b = ok and mangle and step.words and mangle(step.words, b) or b
    if not ok or not agree(step, a, b) then
      return told(step.line, a, b)
    end
  end
  local a, b = rest(theirs), rest(ours)
  return a ~= b and told("what was left to be read", a, b) or nil
end

return M
