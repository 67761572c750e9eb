-- The state that a Redis server keeps for a connection, tracked so that a reconnect cannot change what a command means.
-- Settings and subscriptions are restored on the new connection. WATCH and MULTI cannot be restored, so the
-- transaction that they began is aborted. Performs no I/O.

local codes = require "lunode.errors.codes"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"

local M = {}

---@alias lunode.redis.command (string|integer)[]

---The settings of a connection. The connections of a cluster client share one such table.
---@class lunode.redis.settings
---@field initial { user: string?, password: string?, db: integer? }  what RESET returns to
---@field user string?
---@field password string?
---@field protocol integer
---@field commands table<string, lunode.redis.command>  the last accepted command for each of the other settings

---@class lunode.redis.session
---@field settings lunode.redis.settings
---@field subscriptions table<string, lunode.redis.command>  by command name and channel
---@field multi "open"|"lost"|nil
---@field watch "open"|"lost"|nil
---@field private queued lunode.redis.command[]  commands that the server has queued for EXEC
local methods = {}
local metatable = { __index = methods, __name = "lunode.redis.session" }

local CLIENT_SETTINGS = { SETNAME = true, SETINFO = true, TRACKING = true, ["NO-EVICT"] = true, ["NO-TOUCH"] = true }
local SUBSCRIBES = { SUBSCRIBE = true, PSUBSCRIBE = true, SSUBSCRIBE = true }
local UNSUBSCRIBES = { UNSUBSCRIBE = "SUBSCRIBE", PUNSUBSCRIBE = "PSUBSCRIBE", SUNSUBSCRIBE = "SSUBSCRIBE" }

local ABORTED = { err = "EXECABORT the connection failed during MULTI, so no command of the transaction is executed; "
  .. "end it with DISCARD and start again" }

---Returns an argument of a command in upper case; by default, the command name.
---@param command lunode.redis.command
---@param index? integer
---@return string
function M.keyword(command, index)
  return tostring(command[index or 1] or ""):upper()
end
local keyword = M.keyword

---Returns the number of confirmations that the server sends for SUBSCRIBE and related commands, or nil for others.
---@param command lunode.redis.command
---@return integer?
function M.confirmations(command)
  local name = keyword(command)
  return (SUBSCRIBES[name] or UNSUBSCRIBES[name]) and math.max(1, #command - 1) or nil
end

-- Database 0 needs no SELECT, which a cluster or a user's ACL may refuse.
local function initial_commands(initial)
  return { SELECT = initial.db and initial.db > 0 and { "SELECT", initial.db } or nil }
end

---@param settings lunode.redis.settings
---@param command lunode.redis.command
local function apply_hello(settings, command)
  settings.protocol = math.tointeger(command[2]) or settings.protocol
  local i = 3
  while command[i] do
    if keyword(command, i) == "AUTH" then
      settings.user, settings.password = tostring(command[i + 1]), tostring(command[i + 2])
      i = i + 3
    else
      settings.commands.SETNAME = { "CLIENT", "SETNAME", command[i + 1] }
      i = i + 2
    end
  end
end

---Records the effect of a command that the server has executed, or that the next connection must execute.
---@param command lunode.redis.command
---@return boolean is_setting  whether the command changed the settings
function methods:apply(command)
  local name, settings = keyword(command), self.settings
  if name == "AUTH" then
    settings.user, settings.password = command[3] and tostring(command[2]), tostring(command[#command])
  elseif name == "HELLO" then
    apply_hello(settings, command)
  elseif name == "SELECT" then
    settings.commands.SELECT = command
  elseif name == "READONLY" or name == "READWRITE" then
    settings.commands.READONLY = command
  elseif name == "CLIENT" and CLIENT_SETTINGS[keyword(command, 2)] then
    local setting = keyword(command, 2)
    settings.commands[setting == "SETINFO" and keyword(command, 3) or setting] = command
  elseif name == "RESET" then
    settings.user, settings.password = settings.initial.user, settings.initial.password
    settings.protocol, settings.commands, self.subscriptions = 3, initial_commands(settings.initial), {}
  else
    if SUBSCRIBES[name] or UNSUBSCRIBES[name] then
      self:apply_subscription(name, command)
    end
    return false
  end
  return true
end

---@private
---@param name string
---@param command lunode.redis.command
function methods:apply_subscription(name, command)
  local undone = UNSUBSCRIBES[name]
  for i = 2, #command do
    self.subscriptions[(undone or name) .. " " .. command[i]] = not undone and { name, command[i] } or nil
  end
  if #command == 1 then
    for key, subscription in pairs(self.subscriptions) do
      if subscription[1] == undone then
        self.subscriptions[key] = nil
      end
    end
  end
end

---Records a command and its reply.
---@param command lunode.redis.command
---@param reply any  as resp.decode returns it
---@return boolean is_setting  whether the command changed the settings
function methods:on_reply(command, reply)
  local name, is_table = keyword(command), type(reply) == "table"
  if is_table and reply.err then
    if name == "MULTI" and not codes.cause(reply.err, "redis_nested_multi") then
      self.multi = nil
    end
  elseif name == "MULTI" then
    self.queued = {}
  elseif name == "EXEC" then
    local queued, is_setting = self.queued, false
    self.queued = {}
    for i = 1, is_table and #queued or 0 do
      is_setting = self:on_reply(queued[i], reply[i]) or is_setting
    end
    return is_setting
  elseif is_table and reply.ok == "QUEUED" then
    self.queued[#self.queued + 1] = command
  else
    return self:apply(command)
  end
  return false
end

---Tracks the transaction state for a command that is about to be sent, and decides what is sent.
---@param command lunode.redis.command
---@return lunode.redis.command? send  nil if nothing may be sent
---@return any reply  if not nil, the caller's reply, whatever the server answers
function methods:admit(command)
  local name, multi, watch = keyword(command), self.multi, self.watch
  if name == "RESET" or multi and (name == "EXEC" or name == "DISCARD") then
    self.multi, self.watch = nil, nil
    if multi == "lost" and name ~= "RESET" then
      return nil, name == "EXEC" and ABORTED or { ok = "OK" }
    elseif watch == "lost" and name == "EXEC" then
      return { "DISCARD" }, resp.null -- the keys were not watched all the time, so they count as modified
    end
  elseif name == "MULTI" then
    self.multi = "open"
  elseif name == "WATCH" and multi ~= "open" then
    self.multi, self.watch = nil, watch or "open"
  elseif multi == "lost" then
    return nil, ABORTED
  elseif name == "UNWATCH" and not multi then
    self.watch = nil
  end
  return command
end

---Records that the server no longer has the transaction state.
function methods:lose()
  self.multi, self.watch = self.multi and "lost", self.watch and "lost"
end

---Returns the commands that restore the state on an authenticated connection.
---@return lunode.redis.command[]
function methods:restore_commands()
  local commands = {}
  for _, by_key in ipairs { self.settings.commands, self.subscriptions } do
    for _, key in ipairs(sorted.keys(by_key)) do -- simulations must be reproducible
      commands[#commands + 1] = by_key[key]
    end
  end
  return commands
end

---@param initial { user: string?, password: string?, db: integer? }
---@return lunode.redis.settings
function M.settings(initial)
  return {
    initial = initial, user = initial.user, password = initial.password, protocol = 3,
    commands = initial_commands(initial),
  }
end

---@param settings lunode.redis.settings
---@return lunode.redis.session
function M.new(settings)
  return setmetatable({ settings = settings, subscriptions = {}, multi = nil, watch = nil, queued = {} }, metatable)
end

return M
