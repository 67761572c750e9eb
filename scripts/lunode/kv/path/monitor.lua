-- MONITOR: who sees what the others send, and how that is written. While anybody does, all commands take the long way,
-- with their names as they were sent.
local collections = require "lunode.util.collections"
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local escapes = require "lunode.util.escapes"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local secrets = require "lunode.kv.node.secrets"

local M = {}

local NOT_INSIDE = resp.error("ERR MONITOR isn't allowed for DENY BLOCKING client")

---@class lunode.kv.monitors
---@field count integer
local methods = {}
local monitors_mt = { __name = "lunode.kv.monitors", __index = methods }

---@param node lunode.kv.node
---@return lunode.kv.monitors
function M.new(node)
  return setmetatable({ node = node, count = 0, list = {} }, monitors_mt)
end

---@param session lunode.kv.session
function methods:add(session)
  if not session.monitors then
    session.monitors = true
    self.list[#self.list + 1] = session
    self.count = self.count + 1
    self.node.channels:set_limit(session)
    self.node:update_sessions()
  end
end

---@param session lunode.kv.session
function methods:remove(session)
  if not session.monitors then
    return
  end
  session.monitors = false
  table.remove(self.list, collections.index_of(self.list, session))
  self.count = self.count - 1
  self.node.channels:set_limit(session)
  self.node:update_sessions()
end

-- ---- what they see

-- Redis also names the bell and the backspace.
local escape = escapes.new("\\x%02x", {
  ["\\"] = "\\\\", ['"'] = '\\"', ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t", ["\a"] = "\\a", ["\b"] = "\\b",
})

-- They end it.
local LAST = { reset = true, quit = true }

---Shows a command that is about to run. Administrative ones, and those that other nodes forward, are not shown.
---@param session lunode.kv.session
---@param entry table
---@param name string
---@param args string[]
---@param script_database? integer  for a command that a script calls, the database that the script has selected
function methods:show(session, entry, name, args, script_database)
  if entry.admin or session.is_node then
    return
  end
  local microseconds = math.floor(loop.time() * 1000000)
  local sender = "lua" -- a script, or code inside the node
  if session.conn and not script_database then
    local host, port = session.conn:peer()
    sender = ("%s:%s"):format(host or "?", tostring(port))
  end
  local words = { ("+%d.%06d [%d %s] %s"):format(microseconds // 1000000, microseconds % 1000000,
    script_database or session.database, sender, escapes.quote(name, escape)) }
  for i = 1, #args do
    words[i + 1] = escapes.quote(secrets.shown(entry, args, i), escape)
  end
  local line = table.concat(words, " ") .. "\r\n"
  for _, monitor in ipairs(self.list) do
    if monitor ~= session or not LAST[entry.name] then
      self.node.channels:push(monitor, line)
    end
  end
end

---EXEC is shown after its commands. A shard may forward those, so it shows EXEC on arrival.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param name string
---@return boolean is_deferred  until `show_deferred`
function methods:defer(session, entry, name)
  if entry.name ~= "exec" or not session.multi or session.multi.broken or self.node.router.is_sharded then
    return false
  end
  session.deferred_exec = name
  return true
end

---@param session lunode.kv.session
function methods:show_deferred(session)
  if self.count > 0 and session.deferred_exec and session.conn then
    self:show(session, { name = "exec" }, session.deferred_exec, {})
  end
end

command.command("MONITOR", {
  arity = 1, flags = { "admin", "noscript", "loading", "stale" }, group = "server", since = "1.0.0",
  complexity = complexity.CONNECTIONS, summary = "Streams the commands that this node receives to this connection",
  run = function(ctx)
    if ctx.in_transaction then
      return NOT_INSIDE
    end
    ctx.node.acl:check_again(ctx.session, "monitor", {})
    ctx.node.monitors:add(ctx.session)
    return resp.OK
  end,
})

return M
