-- Completes the options with which a custom command declares its keys, so that finding the keys of a call never raises.
-- Only members with a blocked, watching or tracking client look for them; an error would undo the write there alone.
-- Earlier releases accepted incomplete options, so they are not refused.
local collections = require "lunode.util.collections"
local getkeys = require "lunode.kv.getkeys"

local M = {}

local function access_of(value, default)
  if type(value) == "string" then
    return value
  end
  return default or "RW"
end

-- {word, from, access}
local function keyword_of(spec, default)
  spec = type(spec) == "table" and spec or {}
  return { tostring(spec[1]), math.max(1, math.tointeger(spec[2]) or 1), access_of(spec[3], default) }
end

---The access of keys that declare none, if it is not "RW". It goes into the declaration of a new command. A logged
---declaration does not get it, because a script that was refused must be refused in a replay too.
---@param options table
---@return string?
function M.default_access(options)
  local flags = collections.set_of(options.flags)
  if flags.write or options.effect == "write" then
    return nil
  elseif flags.readonly or options.effect == "readonly" then
    return "RO access"
  end
  return nil
end

---@param options table
---@param default string?  from `default_access`
---@return table options  a copy, without `getkeys`
function M.complete(options, default)
  local own, keys, access = collections.merge({}, options), options.keys, options.access
  own.getkeys = nil
  own.keys = keys and keys[1] > 0 and { keys[1], keys[2], math.max(1, keys[3]) } or nil -- Redis writes none as 0, 0, 0
  own.access = access and access_of(access, default) or default
  if type(access) == "table" and access[1] then
    own.access = {}
    for i, one in ipairs(access) do
      own.access[i] = access_of(one, default)
    end
  end
  local numkeys = options.numkeys
  own.numkeys = numkeys and { math.tointeger(numkeys[1]) or 1, access_of(numkeys[2], default), numkeys[3] }
  own.keyword = own.keyword and keyword_of(own.keyword, default)
  own.behind = options.behind and {}
  for i, spec in ipairs(options.behind or {}) do
    own.behind[i] = keyword_of(spec, default)
  end
  return own
end

---The `getkeys` of a command, if it needs one. It returns nil and a message if the user's function has raised.
---@param given? fun(args: string[]): table?  the user's function
---@param own table  from `complete`
---@return (fun(args: string[]): table?, string?)?
function M.finder(given, own)
  if not given and own.behind and not (own.keys or own.numkeys or own.keyword) then
    local entry = { options = { behind = own.behind } } -- getkeys.has_keys ignores it, and logged entries rely on that
    return function(args)
      return getkeys.find(entry, args)
    end
  end
  local default = M.default_access(own)
  local function find(args)
    local found, list = assert(given)(args), {}
    for _, key in ipairs(found or {}) do
      local at, access = key, own.access
      if type(key) == "table" then
        at, access = key.at, key.access
      elseif type(key) ~= "number" then
        error(("it must return a list of positions, not of %ss"):format(type(key)), 0)
      end
      list[#list + 1] = args[at] and { at = math.tointeger(at), access = access_of(access, default) } or nil
    end
    return found and list or nil
  end
  return given and function(args)
    local ok, list = pcall(find, args)
    return ok and list or nil, not ok and (type(list) == "string" and list or "an error") or nil
  end
end

return M
