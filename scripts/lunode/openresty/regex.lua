-- `ngx.re`, on lrexlib's binding of PCRE2, which is loaded at the first call.

local values = require "lunode.openresty.values"

local M = {}

local FLAGS = { a = "ANCHORED", i = "CASELESS", m = "MULTILINE", s = "DOTALL", u = "UTF", x = "EXTENDED" }
local HINTS = { j = true, o = true } -- for OpenResty's compiler and cache

local rex, flag_values ---@type table?, table<string, integer>

---@param pattern string
---@param options string?
---@return any regex
---@return string? err
local function compile(pattern, options)
  if not rex then
    local ok, module = pcall(require, "rex_pcre2")
    if not ok then
      error("ngx.re needs the module rex_pcre2; install Debian's lua-rex-pcre2, or the rock lrexlib-pcre2", 3)
    end
    rex, flag_values = module, module.flags()
  end
  local flags = 0
  for letter in (options or ""):gmatch "." do
    if FLAGS[letter] then
      flags = flags | flag_values[FLAGS[letter]]
    elseif not HINTS[letter] then
      error(('unknown flag "%s" (flags "%s")'):format(letter, options), 3)
    end
  end
  local ok, regex = pcall(rex.new, pattern, flags)
  if not ok then
    return nil, regex
  end
  return regex
end

---@return integer? from, integer? to
---@return table? captures  with the whole match at 0
local function search(regex, subject, position)
  local from, to, captures = regex:tfind(subject, position)
  if from then
    captures[0] = subject:sub(from, to)
  end
  return from, to, captures
end

function M.match(subject, pattern, options, context)
  local regex, err = compile(pattern, options)
  if not regex then
    return nil, err
  end
  local _, to, captures = search(regex, values.text_of(subject), context and context.pos)
  if to and context then
    context.pos = to + 1
  end
  return captures
end

function M.find(subject, pattern, options, context, group)
  local regex, err = compile(pattern, options)
  if not regex then
    return nil, nil, err
  end
  local from, to, offsets = regex:exec(values.text_of(subject), context and context.pos)
  if from and context then
    context.pos = to + 1
  end
  if from and group and group > 0 then
    return offsets[2 * group - 1] or nil, offsets[2 * group] or nil
  end
  return from, to
end

---@param template string  with $1, ${1} and $$
---@param captures table
---@return string
local function expand(template, captures)
  local function group(digits)
    return captures[tonumber(digits)] or ""
  end
  return (template:gsub("%$([${]?)(%d*)(}?)", function(mark, digits, brace)
    if mark == "$" then
      return "$" .. digits .. brace
    end
    return group(digits) .. (mark == "{" and "" or brace)
  end))
end

---@param limit number  of the replacements
---@return function
local function replacer(limit)
  return function(subject, pattern, replacement, options)
    local regex, err = compile(pattern, options)
    if not regex then
      return nil, nil, err
    end
    subject = values.text_of(subject)
    local parts, copied, position, count = {}, 0, 1, 0
    while count < limit and position <= #subject + 1 do
      local from, to, captures = search(regex, subject, position)
      if not (from and to and captures) then
        break
      end
      parts[#parts + 1] = subject:sub(copied + 1, from - 1)
      if type(replacement) == "function" then
        parts[#parts + 1] = values.text_of(replacement(captures))
      else
        parts[#parts + 1] = expand(values.text_of(replacement), captures)
      end
      copied, count = to, count + 1
      position = math.max(to, from) + 1 -- an empty match must not repeat
    end
    return table.concat(parts) .. subject:sub(copied + 1), count
  end
end

M.sub, M.gsub = replacer(1), replacer(math.huge)

return M
