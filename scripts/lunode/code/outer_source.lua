-- Prepares the source of a chunk for the outer globals of the loader, which are a proxy of _G. Global names and fields
-- of `_ENV` work through a proxy, but `rawget`, `pairs`, `setmetatable` and `==` do not. So the chunk gets the real _G
-- wherever it uses `_ENV` as a value, unless it has bound that name to a table of its own.

local tokens = require "lunode.util.tokens"

local M = {}

local load = load -- a library may replace the global by a wrapper of the script's own, which converts

---The field of the proxy that has the result of `converter`, and the local in which a chunk keeps it.
M.CONVERTER = "_CONVERT_ENV"

local PREFIX = ("local %s = %s; "):format(M.CONVERTER, M.CONVERTER)

-- The name comes first, so that `_ENV` keeps its position among the upvalues.
-- `debug.setupvalue` can remove the function.
local CALL = ("(%%s and %s and %s(%%s) or %%s)"):format(M.CONVERTER, M.CONVERTER)
local AS_VALUE, AS_PARENT = CALL:format("_ENV", "_ENV", "_ENV"), CALL:format("_G", "_G, true", "_G")
local IS_SUFFIX = { ["."] = true, ["["] = true, [":"] = true, ["("] = true }

---@param proxy table
---@param real table
---@return fun(value: any, wants_proxy: boolean?): table?  nil for any other table
function M.converter(proxy, real)
  return function(value, wants_proxy)
    if wants_proxy then
      return rawequal(value, real) and proxy or nil
    end
    return rawequal(value, proxy) and real or nil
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
  for i = #words, 1, -1 do
    has_env = has_env or words[i] == "_ENV"
    local new = (words[i] == "_ENV" or words[i] == "_G") and replacement(words, i)
    local changed = new and source:sub(1, positions[i] - 1) .. new .. source:sub(positions[i] + #words[i])
    if changed and load(PREFIX .. changed) then -- it does not compile where the name is declared or assigned
      source, has_changed = changed, true
    end
  end
  if has_changed and has_env then
    return shebang .. PREFIX .. source
  end
  return text
end

return M
