-- `ngx.re`, on lrexlib's binding of PCRE2, which is loaded at the first call.

local values = require "lunode.openresty.values"

local M = {}

local FLAGS = {
  a = "ANCHORED", i = "CASELESS", m = "MULTILINE", s = "DOTALL", u = "UTF", U = "UTF", x = "EXTENDED", D = "DUPNAMES",
}
local HINTS = { j = true, o = true } -- for OpenResty's compiler and cache
local MAX_CACHED = 1024 -- as lua_regex_cache_max_entries

local rex, flag_values ---@type table?, table<string, integer>
local cache, cached_count = {}, 0 -- by options and pattern

---@param pattern string
---@param options string?
---@return any regex
---@return string? err
local function compile(pattern, options)
  options = options or ""
  local regex = cache[options] and cache[options][pattern]
  if regex then
    return regex
  elseif not rex then
    local ok, module = pcall(require, "rex_pcre2")
    if not ok then
      error("ngx.re needs the module rex_pcre2; install Debian's lua-rex-pcre2, or the rock lrexlib-pcre2", 3)
    end
    rex, flag_values = module, module.flags()
  end
  local flags = 0
  for letter in options:gmatch "." do
    if FLAGS[letter] then
      flags = flags | flag_values[FLAGS[letter]]
    elseif not HINTS[letter] then
      error(('unknown flag "%s" (flags "%s")'):format(letter, options), 3)
    end
  end
  local ok, result = pcall(rex.new, pattern, flags)
  if not ok then
    return nil, "pcre_compile() failed: " .. result
  elseif cached_count == MAX_CACHED then
    cache, cached_count = {}, 0
  end
  cache[options] = cache[options] or {}
  cache[options][pattern], cached_count = result, cached_count + 1
  return result
end

---Matches once. PCRE fails for a subject that is not UTF-8 if the pattern is, and at its limit of backtracking.
---@param regex any
---@param method "tfind"|"exec"
---@param subject string
---@param position number?
---@return integer? from, integer? to
---@return table? groups  captures from "tfind", and their offsets from "exec"
---@return string? err
local function search(regex, method, subject, position)
  local ok, from, to, groups = pcall(regex[method], regex, subject, math.max(position or 1, 1))
  if not ok then
    return nil, nil, nil, "pcre_exec() failed: " .. from
  elseif from and method == "tfind" then
    groups[0] = subject:sub(from, to)
  end
  return from, to, groups
end

---@param result table?  to which the captures are added
function M.match(subject, pattern, options, context, result)
  local regex, compile_err = compile(pattern, options)
  if not regex then
    return nil, compile_err
  end
  local _, to, captures, err = search(regex, "tfind", values.text_of(subject), context and context.pos)
  if not (to and captures) then
    return nil, err
  elseif context then
    context.pos = to + 1
  end
  for key, capture in next, result and captures or {} do -- into another table
    result[key] = capture
  end
  return result or captures
end

function M.find(subject, pattern, options, context, group)
  local regex, compile_err = compile(pattern, options)
  if not regex then
    return nil, nil, compile_err
  end
  local from, to, offsets, err = search(regex, "exec", values.text_of(subject), context and context.pos)
  if not (to and offsets) then
    return nil, nil, err
  elseif context then
    context.pos = to + 1
  end
  if not group or group <= 0 then
    return from, to
  elseif offsets[2 * group] == nil then
    return nil, nil, "nth out of bound"
  end
  return offsets[2 * group - 1] or nil, offsets[2 * group] or nil
end

---@param regex any
---@param subject string
---@return fun(): integer?, integer?, table?, string?  returns the next match, as `search` does
local function matches(regex, subject)
  local position = 1 ---@type integer?
  return function()
    if not position or position > #subject + 1 then
      return nil
    end
    local from, to, captures, err = search(regex, "tfind", subject, position)
    position = from and to and math.max(to, from) + 1 -- an empty match must not repeat
    return from, to, captures, err
  end
end

function M.gmatch(subject, pattern, options)
  local regex, compile_err = compile(pattern, options)
  if not regex then
    return nil, compile_err
  end
  local next_match = matches(regex, values.text_of(subject))
  return function()
    local _, _, captures, err = next_match()
    return captures, err
  end
end

---@param template string  with $1, ${1} and $$
---@return (fun(captures: table): string)? expand  nil if the template is invalid
local function compile_template(template)
  local parts, at = {}, 1 ---@type (string|number)[], integer
  while true do
    local literal, dollar = template:match("^([^$]*)()", at)
    parts[#parts + 1] = literal
    if dollar > #template then
      break
    end
    local token = template:match("^%$%d+", dollar) or template:match("^%${%d+}", dollar)
      or template:match("^%$%$", dollar)
    if not token then
      return nil
    end
    parts[#parts + 1] = tonumber(token:match "%d+") or "$"
    at = dollar + #token
  end
  return function(captures)
    local texts = {}
    for i, part in ipairs(parts) do
      texts[i] = type(part) == "string" and part or captures[part] or ""
    end
    return table.concat(texts)
  end
end

---@param limit number  of the replacements
---@return function
local function replacer(limit)
  return function(subject, pattern, replacement, options)
    local regex, compile_err = compile(pattern, options)
    if not regex then
      return nil, nil, compile_err
    end
    local replace = type(replacement) == "function" and replacement or compile_template(values.text_of(replacement))
    if not replace then
      return nil, nil, "failed to compile the replacement template"
    end
    subject = values.text_of(subject)
    local next_match, parts, copied, count = matches(regex, subject), {}, 0, 0
    while count < limit do
      local from, to, captures, err = next_match()
      if err then
        return nil, nil, err
      elseif not (from and to and captures) then
        break
      end
      parts[#parts + 1] = subject:sub(copied + 1, from - 1)
      parts[#parts + 1] = values.text_of(replace(captures))
      copied, count = to, count + 1
    end
    return table.concat(parts) .. subject:sub(copied + 1), count
  end
end

M.sub, M.gsub = replacer(1), replacer(math.huge)

return M
