-- Turns the keys of a dump and the commands of a replication stream into commands for the node.

local codes = require "lunode.errors.codes"
local collections = require "lunode.util.collections"
local files = require "lunode.command.files"
local rdb = require "lunode.redis.rdb"
local rebuild = require "lunode.redis.rebuild"
local registry = require "lunode.kv.command"
local targets = require "lunode.cli.import.target"

local M = {}

---@class lunode.import.writer
---@field target lunode.import.target
---@field expiries lunode.import.expiries?  nil for a file, in which no key is renewed
---@field is_shard boolean  whether the source is one of several primaries of a Redis Cluster
---@field private warned table<string, boolean>
local methods = {}
local metatable = { __index = methods, __name = "lunode.import.writer" }

---Reports once that something is left out.
---@private
---@param text string
function methods:warn(text)
  if not self.warned[text] then
    self.warned[text] = true
    files.complain("warning: " .. text)
  end
end

function methods:warn_of_producers()
  self:warn "the node does not support XADD IDMP; the entries are imported, but not the ids that detect retries"
end

---Queues the expiry time of a hash's field.
---@param database integer
---@param key string
---@param field string
---@param time integer
function methods:expire_field(database, key, field, time)
  time = self.expiries and self.expiries:set_field(database, key, field, time) or math.max(time, 1)
  self.target:add(database, { "HPEXPIREAT", key, time, "FIELDS", 1, field })
end

---Writes a key of a dump.
---@param database integer
---@param key string
---@param expiry integer?
---@param value lunode.redis.value
---@param replace? boolean  whether the key may exist even on a node that was empty
function methods:key(database, key, expiry, value, replace)
  local target = self.target
  if value.type == "unsupported" then
    error(("key %q has an unsupported type (%s); delete such keys in the source"):format(key, value.text), 0)
  elseif value.has_producers then
    self:warn_of_producers()
  end
  if replace or target.had_keys then
    target:add(database, { "DEL", key })
  end
  local commands = rebuild.commands(key, expiry, value)
  for i, command in ipairs(commands) do
    if i == #commands and expiry and self.expiries then
      assert(command[#command] == expiry)
      command[#command] = self.expiries:set(database, key, expiry)
    end
    target:add(database, command)
    target:throttle()
  end
  for field, time in pairs(value.expiries or {}) do -- in any order
    self:expire_field(database, key, field, time)
    target:throttle()
  end
end

---Writes a function library.
---@param code string
function methods:library(code)
  self.target:add(0, { "FUNCTION", "LOAD", "REPLACE", code })
end

---Returns a sink that writes a dump.
---@param on_keys fun(count: integer)  called after keys were queued
---@return lunode.import.sink
function methods:sink(on_keys)
  return {
    key = function(...)
      self:key(...)
      on_keys(1)
    end,
    strings = function(database, words, count)
      self.target:add_strings(database, words, count)
      self.target:throttle()
      on_keys(count)
    end,
    library = function(code)
      self:library(code)
    end,
    module = function(name)
      self:warn(("the module data %s is not imported; it belongs to no key, like a search index"):format(name))
    end,
  }
end

-- ---------------------------------------------------------------- replicated commands

-- Milliseconds in each unit of expiry. Redis 7 replicates absolute times only; older servers also relative ones.
local UNITS = { EX = 1000, PX = 1, EXAT = 1000, PXAT = 1 }

---@param writer lunode.import.writer
---@param unit string  a key of UNITS
---@param amount string
---@return integer
local function absolute(writer, unit, amount)
  return math.tointeger(amount) * UNITS[unit] + (unit:find "AT" and 0 or writer.target:now())
end

---A rule tracks the expiry times, and returns the command to queue, or nil if it has queued it. The source replicates
---only commands that took effect, so their conditions (NX, GT, IFEQ, …) need not be evaluated again.
---Other commands are passed on, unless their definition translates them with `imported`.
---@alias lunode.import.rule fun(writer: lunode.import.writer, database: integer, command: string[]): any

---@type table<string, lunode.import.rule>
local RULES = collections.merge({}, require "lunode.cli.import.hash_rules")
collections.merge(RULES, require "lunode.cli.import.stream_rules")

local function set_string(writer, database, ...)
  for _, command in ipairs(rebuild.string(...)) do
    writer.target:add(database, command)
  end
end

function RULES.SET(writer, database, command)
  local key, time, i = command[2], nil, 4
  while command[i] do
    local option = command[i]:upper()
    if option == "KEEPTTL" then
      return set_string(writer, database, key, command[3], option)
    elseif UNITS[option] then
      time = absolute(writer, option, command[i + 1])
    end
    i = i + (option:find "^IF" and 2 or 1)
  end
  time = writer.expiries:set(database, key, time)
  set_string(writer, database, key, command[3], time and "PXAT", time)
end

for name, unit in pairs { EXPIRE = "EX", PEXPIRE = "PX", EXPIREAT = "EXAT", PEXPIREAT = "PXAT" } do
  RULES[name] = function(writer, database, command)
    return { "PEXPIREAT", command[2], writer.expiries:set(database, command[2], absolute(writer, unit, command[3])) }
  end
end

function RULES.DEL(writer, database, command)
  for i = 2, #command do
    writer.expiries:forget(database, command[i])
  end
  return command
end
RULES.UNLINK = RULES.DEL

function RULES.PERSIST(writer, database, command)
  writer.expiries:set(database, command[2], nil)
  return command
end

function RULES.RENAME(writer, database, command)
  writer.expiries:transfer(database, command[2], database, command[3], false)
  return command
end
RULES.RENAMENX = RULES.RENAME

function RULES.MOVE(writer, database, command)
  writer.expiries:transfer(database, command[2], assert(math.tointeger(command[3])), command[2], false)
  return command
end

function RULES.COPY(writer, database, command)
  local to_database = database
  for i = 4, #command do
    to_database = command[i]:upper() == "DB" and math.tointeger(command[i + 1]) or to_database
  end
  writer.expiries:transfer(database, command[2], to_database, command[3], true)
  return command
end

-- The value is rebuilt with commands, so that its expiry times are tracked and its size is not limited.
function RULES.RESTORE(writer, database, command)
  local unit = "PX"
  for i = 5, #command do
    unit = command[i]:upper() == "ABSTTL" and "PXAT" or unit
  end
  local expiry = command[3] ~= "0" and absolute(writer, unit, command[3]) or nil
  writer:key(database, command[2], expiry, rdb.read_payload(command[4]), true)
end

-- The shards' streams are not ordered with each other, so the old shard's DEL could follow the new shard's RESTORE.
RULES["RESTORE-ASKING"] = function(writer, database, command)
  if writer.is_shard then
    error("the source cluster is migrating slots; start again with an empty node when it has finished", 0)
  end
  return RULES.RESTORE(writer, database, command)
end

for _, name in ipairs { "FLUSHALL", "FLUSHDB", "SWAPDB" } do
  RULES[name] = function(writer, database, command)
    if writer.is_shard or writer.target.had_keys then
      error(("the source executed %s, which on the node would also affect the keys %s; start again"):format(name,
        writer.is_shard and "of the other shards" or "that it had before"), 0)
    end
    writer.target:flush() -- a sharded store orders a pipeline by key only
    if name == "SWAPDB" then
      writer.expiries:swap(assert(math.tointeger(command[2])), assert(math.tointeger(command[3])))
    else
      writer.expiries:clear(name == "FLUSHDB" and database or nil)
    end
    writer.target:add(database, command)
    writer.target:flush()
  end
end

-- Each primary of a cluster has its own copy of the libraries, and replicates the same change.
function RULES.FUNCTION(writer, database, command)
  local subcommand = command[2]:upper()
  if subcommand == "LOAD" then
    return writer:library(command[#command])
  elseif subcommand ~= "DELETE" or not writer.is_shard then
    return command
  end
  writer.target:add(database, command, function(reply)
    local err = targets.error_of(reply)
    if err and not codes.cause(err, "redis_no_library") then
      error("the node refuses FUNCTION DELETE: " .. err, 0)
    end
  end)
end

---Writes a replicated command other than SELECT, MULTI and EXEC.
---@param database integer
---@param command string[]
function methods:command(database, command)
  local entry, rule = registry.find(command[1]), RULES[command[1]:upper()]
  if entry and entry.options.imported then
    return entry.options.imported(function(words)
      self:command(database, words)
    end, command)
  end
  local rewritten = not rule and command or rule(self, database, command)
  if rewritten then
    self.target:add(database, rewritten)
  end
  self.target:throttle()
end

---@param target lunode.import.target
---@param expiries? lunode.import.expiries
---@param is_shard? boolean
---@return lunode.import.writer
function M.new(target, expiries, is_shard)
  if expiries then -- only a server sends commands
    require "lunode.kv" -- registers them
  end
  return setmetatable({ target = target, expiries = expiries, is_shard = is_shard or false, warned = {} }, metatable)
end

return M
