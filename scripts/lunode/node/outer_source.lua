-- Prepares the source of a chunk for the outer globals of node/loader, which are a proxy of _G. Global names and fields
-- of `_ENV` work through a proxy, but `rawget`, `pairs`, `setmetatable` and `==` do not. So the chunk gets the real _G
-- wherever it uses `_ENV` as a value, unless it has bound that name to a table of its own. Such a table often
-- forwards to _G, so the chunk then gets the version's `require` and its relatives in place of the process's.

local tokens = require "lunode.options.tokens"

local M = {}

local load = load -- a library may replace the global by a wrapper of the script's own, which converts

---The field of the proxy that has the result of `converter`, and the local in which a chunk keeps it.
M.CONVERTER = "_CONVERT_ENV"

-- A `setfenv` can give the chunk globals without the converter.
local PREFIX = ("local %s = %s or function(value) return value end; "):format(M.CONVERTER, M.CONVERTER)

-- The name comes first, so that `_ENV` keeps its position among the upvalues.
-- `debug.setupvalue` can remove the function.
local CALL = ("(%%s and %s and %s(%%s) or %%s)"):format(M.CONVERTER, M.CONVERTER)
local AS_VALUE, AS_PARENT = CALL:format("_ENV", "_ENV", "_ENV"), CALL:format("_G", '_G, "_G"', "_G")
local IS_SUFFIX = { ["."] = true, ["["] = true, [":"] = true, ["("] = true }
local IS_OF_VERSION = {
  require = true, package = true, load = true, loadfile = true, dofile = true, print = true, warn = true,
}
local NAMES_NO_GLOBAL = { ["."] = true, [":"] = true, ["function"] = true, ["local"] = true }

---@param proxy table
---@param real table
---@return fun(value: any, name: string?): any  `name`: the variable that has the value, unless that is `_ENV`
function M.converter(proxy, real)
  return function(value, name)
    if not name then
      return rawequal(value, proxy) and real or value
    elseif name == "_G" then
      return rawequal(value, real) and proxy or value
    end
    return value and rawequal(value, rawget(real, name)) and proxy[name] or value
  end
end

-- Returns the tokens without the comments, and their positions.
local function split(text)
  local words, positions, at = {}, {}, text:find "%S"
  while at do
    local last = tokens.last_byte(text, at)
    if not text:find("^%-%-", at) then
      words[#words + 1], positions[#words + 1] = text:sub(at, last), at
    end
    at = text:find("%S", last + 1)
  end
  return words, positions
end

-- Globals that are made from the process's need the proxy, which has the version's `require` and `dofile`.
local function is_parent(words, i)
  return words[i - 1] == "=" and (words[i - 2] == "__index" or words[i - 2] == "_ENV" and words[i - 3] ~= ",")
end

local function replacement(words, i)
  if IS_SUFFIX[words[i + 1]] or words[i - 1] == "local" then
    return nil
  elseif is_parent(words, i) then
    return words[i] == "_G" and AS_PARENT or nil
  end
  return words[i] == "_ENV" and AS_VALUE or nil
end

local function binds_env(words)
  for i, word in ipairs(words) do
    local is_assigned = words[i + 1] == "=" and words[i + 2] ~= "="
    if word == "_ENV" and (is_assigned or words[i - 1] == "local") then
      return true
    end
  end
  return false
end

-- Returns the call of the converter, and whether it is certain to compile. A trial for each `print` would be slow.
local function own_replacement(words, i)
  if IS_OF_VERSION[words[i]] and not NAMES_NO_GLOBAL[words[i - 1]] then
    return ("%s(%s, %q)"):format(M.CONVERTER, words[i], words[i]), IS_SUFFIX[words[i + 1]]
  end
end

---@param text string  source or bytecode
---@return string  with the same line numbers; `text` itself if it does not compile
function M.convert(text)
  local shebang = text:match "^#[^\n]*\n" or ""
  local has_word = text:find("_ENV", 1, true) and text:find "%f[%w_]_ENV%f[^%w_]" -- the plain search is faster
  if not has_word or text:find("^\27", #shebang + 1) then
    return text
  end
  local source, has_changed, has_env = text:sub(#shebang + 1), false, false
  local words, positions = split(source)
  local has_own_env = binds_env(words)
  for i = #words, 1, -1 do
    has_env = has_env or words[i] == "_ENV"
    local new, is_certain
    if words[i] == "_ENV" or words[i] == "_G" then
      new = replacement(words, i)
    elseif has_own_env then
      new, is_certain = own_replacement(words, i)
    end
    local changed = new and source:sub(1, positions[i] - 1) .. new .. source:sub(positions[i] + #words[i])
    -- It does not compile where the name is declared or assigned.
    if changed and (is_certain or load(PREFIX .. changed)) then
      source, has_changed = changed, true
    end
  end
  if has_changed and has_env and load(PREFIX .. source) then
    return shebang .. PREFIX .. source
  end
  return text
end

return M
