-- The settings that a node's scripts have declared, kept in the file `script-settings` of its data directory. With it,
-- a restart accepts the name of a removed setting, and older code from the log keeps its values until it is replaced.
--
--   {2, {name → type}, {name " " type → {the last value, unless that was the default}}}     MessagePack; no secrets
--
-- For a secret, the last map has name ":given" → {whether it had a value}, and for another setting
-- name " " type " required" → {its last value in a script without a default}. Format 1 lacks both.
--
-- A node may be unable to start without the file, so `script-settings.copy` has a 64-bit hash and the same bytes.

local file_io = require "lunode.file_io"
local hash = require "lunode.hash"
local logger = require "lunode.logger"
local msgpack = require "lunode.msgpack"

local M = {}

local FORMAT, FILE, MAX_BYTES = 2, "/script-settings", 16 << 20
local COPY, HASH_BYTES = ".copy", 8
local MODE = 384 -- 0600
local REQUIRED = "%s %s required"

---@class lunode.node.settings_history
---@field types table<string, string>
---@field values table<string, any>
---@field package path string?  nil: nothing is written
---@field package saved string?  the contents of both files
---@field package is_saving boolean
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.settings_history" }

---@return lunode.node.settings_history
function M.new()
  return setmetatable({ types = {}, values = {}, path = nil, saved = nil, is_saving = false }, metatable)
end

local function with_hash(bytes)
  return (">i8"):pack(hash.of(0, bytes)) .. bytes
end

-- Returns whether the bytes have a known format.
local function merge(self, bytes)
  local ok, stored = pcall(msgpack.decode, bytes)
  if not (ok and type(stored) == "table" and (stored[1] == 1 or stored[1] == FORMAT) and type(stored[2]) == "table"
    and type(stored[3]) == "table") then
    return false
  end
  for at, own in ipairs { self.types, self.values } do
    for key, value in pairs(stored[at + 1]) do -- into another table: the order does not matter
      if own[key] == nil and type(key) == "string" then
        own[key] = value
      end
    end
  end
  return true
end

---Adds what earlier processes have recorded. The copy has priority, because it is written first and can be verified,
---but an earlier release may have added to the file.
---@param dir string
function methods:load(dir)
  local saved, _, code = file_io.read_now(dir .. FILE, MAX_BYTES)
  local hashed = file_io.read_now(dir .. FILE .. COPY, MAX_BYTES) or ""
  local copy = hashed:sub(HASH_BYTES + 1)
  local has_copy = hashed == with_hash(copy) and merge(self, copy)
  self.saved = has_copy and saved == copy and saved or nil
  if not (merge(self, saved) or has_copy) and (saved or code == "EIO") then
    logger.warn("%s cannot be read, so the settings of earlier scripts are unknown", dir .. FILE)
  end
end

local function save(self)
  local values = {}
  for key, list in pairs(self.values) do -- in any order. A secret may have been an ordinary setting before
    values[key] = self.types[tostring(key):match "^%S*"] ~= "secret" and list or nil
  end
  local bytes = self.path and next(self.types) and msgpack.encode { FORMAT, self.types, values }
  if bytes and bytes ~= self.saved and not self.is_saving then
    local function on_written(_, err)
      self.is_saving, self.saved = false, not err and bytes or nil
      if err then
        logger.warn("cannot record the script's settings: %s", err)
      else
        save(self)
      end
    end
    self.is_saving = true
    file_io.write(self.path .. COPY, with_hash(bytes), MODE, function(_, err)
      if err then
        return on_written(nil, err)
      end
      file_io.write(self.path, bytes, MODE, on_written)
    end)
  end
end

---From now on, changes are written. REQUIRES: the directory exists.
---@param dir string
function methods:keep(dir)
  self.path = dir .. FILE
  save(self)
end

---@param declared lunode.node.setting[]
---@param values table<string, any>
function methods:record(declared, values)
  for _, setting in ipairs(declared) do
    local value = values[setting.name]
    if setting.type == "secret" then
      self.types[setting.name .. "_file"] = nil
      self.values[setting.name .. ":given"] = { value ~= "" }
    elseif self.types[setting.name] == "secret" then -- its file may still be given, like a removed setting
      self.types[setting.name .. "_file"] = "string"
    end
    self.types[setting.name] = setting.type
    -- A list, so that an empty one can replace a stored value.
    self.values[setting.name .. " " .. setting.type] = {
      (setting.type ~= "secret" and value ~= setting.default or nil) and value,
    }
    if setting.default == nil and setting.type ~= "secret" then
      self.values[REQUIRED:format(setting.name, setting.type)] = { value }
    end
  end
  save(self)
end

---@param setting lunode.node.setting
---@return any value  nil: none is recorded
function methods:last(setting)
  local list = self.values[setting.name .. " " .. setting.type]
  if type(list) ~= "table" then
    return nil
  elseif list[1] == nil and self.types[setting.name] ~= "secret" and setting.type ~= "secret" then
    return setting.default
  end
  return list[1]
end

---@param setting lunode.node.setting
---@return any value  nil: no script of this node has required it
function methods:last_required(setting)
  local list = self.values[REQUIRED:format(setting.name, setting.type)]
  return (type(list) == "table" and list or {})[1]
end

---@param name string  of a secret
---@return boolean
function methods:was_given(name)
  local list = self.values[name .. ":given"]
  return type(list) == "table" and list[1] == true
end

return M
