-- What the groups of a key-value store have in common (lunode.groups.common): the rows of users and of functions as
-- they are, and the scripts that came by SCRIPT LOAD. kv.groups.scripts shares those that came by EVAL.
local acl = require "lunode.kv.acl"
local function_rows = require "lunode.kv.commands.function_rows"
local script_rows = require "lunode.kv.commands.script_rows"

local M = {}

local SCRIPT = "script " -- in front of its SHA1, and of its text, which may be empty

---@param groups lunode.kv.groups
---@param with_users boolean
---@return table<string, string>
function M.items(groups, with_users)
  local db, items = groups.node.db, {}
  for _, range in ipairs { function_rows.RANGE, with_users and acl.RANGE or nil } do
    for row, value in db.store:scan(range[1], range[2]) do
      items[row] = value
    end
  end
  script_rows.each_loaded(db, function(sha, text)
    items[SCRIPT .. sha] = SCRIPT .. text
  end)
  return items
end

-- Those who came before the store's password did were let in without it.
local function turn_clients_out(node)
  for _, session in ipairs(node:list_sessions()) do
    if not session.is_node then
      session.conn:abort()
    end
  end
end

---@param groups lunode.kv.groups
---@param db lunode.kv.db
---@param name string
---@param text string?  nil: it is gone
function M.take(groups, db, name, text)
  local node = groups.node
  local sha, user = name:match("^" .. SCRIPT .. "(.*)"), name:match("^" .. acl.RANGE[1] .. "(.*)")
  if user then
    node.acl:take(user, text)
    if user == "default" and groups:is_new() then
      turn_clients_out(node)
    end
    return
  elseif node.scripts then
    node.scripts.cache:forget()
  end
  if not sha then
    db:put_own(name, text)
  elseif text then
    script_rows.add(db, sha, text:sub(#SCRIPT + 1), true)
  else
    script_rows.unload(db, sha)
  end
end

return M
