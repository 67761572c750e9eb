-- What OpenResty's libraries expect of their Lua: its globals, and its bundled modules.
-- luacheck: globals os.date

local crypto = require "lunode.crypto"
local luasocket = require "lunode.socket"
local ngx = require "lunode.openresty.ngx"
local pools = require "lunode.openresty.pools"

local M = {}

local RANDOM_CHUNK = 1024 -- the limit of crypto.random_bytes

---@param name lunode.crypto.digest_name
---@return table  a class, such as resty.sha256
local function digest_class(name)
  local class = {}
  local metatable = { __index = class }
  function class.new()
    return setmetatable({ hasher = crypto.hasher(name) }, metatable)
  end
  function class:update(data)
    self.hasher:update(data)
    return true
  end
  function class:final()
    return self.hasher:finish()
  end
  function class:reset()
    self.hasher = crypto.hasher(name)
    return true
  end
  return class
end

---@param count integer
---@return string
local function random_bytes(count)
  local chunks = {}
  for done = 0, count - 1, RANDOM_CHUNK do
    chunks[#chunks + 1] = crypto.random_bytes(math.min(count - done, RANDOM_CHUNK))
  end
  return table.concat(chunks)
end

---@param object table
local function clear(object)
  for key in next, object do -- the order does not show
    object[key] = nil
  end
end

---The modules that `install` provides, by name.
---@type table<string, any>
M.MODULES = {
  ["resty.md5"] = digest_class "md5",
  ["resty.sha1"] = digest_class "sha1",
  ["resty.sha256"] = digest_class "sha256",
  ["resty.sha512"] = digest_class "sha512",
  ["resty.random"] = { bytes = random_bytes },
  ["resty.string"] = { to_hex = crypto.hex },
  ["table.new"] = function() return {} end,
  ["table.clear"] = clear,
}

local lenient_date ---@type function?

-- LuaJIT truncates the time, and libraries pass it the result of ngx.now.
local function patch_date()
  local date = os.date
  if date ~= lenient_date then
    function lenient_date(format, time)
      return date(format, math.type(time) == "float" and math.floor(time) or time)
    end
    os.date = lenient_date
  end
end

---@class lunode.openresty.environment
---@field ngx table
---@field pools lunode.openresty.pools

---@return lunode.openresty.environment
function M.new()
  local own = pools.new()
  return { ngx = ngx.new(own), pools = own }
end

---@param environment lunode.openresty.environment
---@param options? lunode.socket.install_options
---@param preload table<string, function>
---@param scopes table[]  the tables of globals
function M.install(environment, options, preload, scopes)
  luasocket.install(options)
  patch_date()
  for name, module in pairs(M.MODULES) do -- into another table: the order does not show
    preload[name] = function() return module end
  end
  for _, globals in ipairs(scopes) do
    rawset(globals, "ngx", environment.ngx)
    rawset(globals, "unpack", rawget(globals, "unpack") or table.unpack)
  end
end

return M
