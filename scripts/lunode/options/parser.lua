-- Settings from four places: option, environment, config file, default, the first of them that has one.
-- Does not know any setting: a verb declares its own in a list of these, in the order `help` shows them.

local collections = require "lunode.util.collections"
local config = require "lunode.options.config"
local suggest = require "lunode.errors.suggest"
local values = require "lunode.options.values"

local M = {}

---@class lunode.options.option
---@field setting? string  its key in the settings, where that of its name is taken
---@field name string     "log-level": the option --log-level, the variable LUNODE_LOG_LEVEL, the config key log_level
---@field value string    what help shows for its value: "LEVEL"
---@field help string     one line
---@field default string?  as the user would write it
---@field accepts string  what a value has to be: "one of debug, info, warn, error"
---@field parse fun(text: string): any  nil when the text is not acceptable
---@field explains? boolean  `parse` returns the reason after nil
---@field type? string  the type of a script's setting (code/settings.lua); nil for lunode's own options
---@field only_first? boolean  not in the config file: it says where that is
---@field instead_of? string[]  names that people try, as another program has them
---@field hidden? boolean  not in the list of `help`, which names it otherwise
---@field is_lenient? boolean  `parse` also gets the booleans and floats of a config file, as text
---@field repeats? boolean  its value is a list or a map, to which each use in the same place adds
---@field overridden_by? string  the name of an option that is used instead, if both are given
---@field protects? boolean  each of its values is a protection, so losing one is an error
---@field flag? boolean  takes no value: the option alone means "yes". Its values are those of `yes_no`

M.EXIT_FAILURE = 1
M.EXIT_USAGE = 2
M.REPEATED = "%s is given more than once, and only the last value is used"

local warnings_of = setmetatable({}, { __mode = "k" }) -- by the result of `read`
local sources_of = setmetatable({}, { __mode = "k" }) -- by settings, then by the name of an option

---@param name string
---@return string
function M.variable(name)
  return "LUNODE_" .. name:upper():gsub("-", "_")
end

---@param name string
---@return string
function M.config_key(name)
  return (name:gsub("-", "_"))
end

-- ---------------------------------------------------------------- kinds of values

---HOST:PORT, [IPv6]:PORT.
---@param text string
---@return { host: string, port: integer }?
function M.address(text)
  local host, port = text:match("^%[([%x:.%%%w]+)%]:(%d+)$")
  if not host then
    host, port = text:match("^([%w.-]+):(%d+)$")
  end
  port = #(port or "") <= 5 and math.tointeger(port)
  if not port or port > 65535 then
    return nil
  end
  return { host = host, port = port }
end

---@param choices string[]
---@return fun(text: string): string?
function M.one_of(choices)
  return function(text)
    return choices[collections.index_of(choices, text)]
  end
end

---@param low integer
---@param high integer
---@return fun(text: string): integer?
function M.integer(low, high)
  return function(text)
    local number = text:find("^%d+$") and math.tointeger(text)
    if number and number >= low and number <= high then
      return number
    end
  end
end

M.yes_no, M.size = values.yes_no, values.size

---Other names for commands: NAME=NEW, and more behind commas.
---@param text string
---@return table<string, string>?
function M.renames(text)
  local names = {}
  for word in (text .. ","):gmatch("([^,]*),") do
    local name, new = word:match("^%s*([%w_.-]+)%s*=%s*(%S*)%s*$")
    if not name or names[name:upper()] then
      return nil
    end
    names[name:upper()] = new
  end
  return names
end

---Names of files, with commas between them.
---@param text string
---@return string[]?
function M.names(text)
  local list = {}
  for name in (text .. ","):gmatch "([^,]*)," do
    if not M.nonempty(name) then
      return nil
    end
    list[#list + 1] = name
  end
  return list
end

---@param text string
---@return string?
function M.nonempty(text)
  if text ~= "" and not text:find("\0", 1, true) then
    return text
  end
end

---@param text string
---@return string
function M.anything(text)
  return text
end

-- ---------------------------------------------------------------- the places

-- A problem with what the user gave; thrown as a table, so that nothing else is taken for one.
local function refuse(code, format, ...)
  error({ message = format:format(...), code = code }, 0)
end
M.refuse = refuse

local function parse_value(option, text, where)
  local value, reason = option.parse(text)
  if value == nil and option.explains then
    refuse(M.EXIT_USAGE, "%s: %s", where, reason) -- without the value, which may be a password
  elseif value == nil then
    refuse(M.EXIT_USAGE, "%s: %q is not acceptable; give %s", where, text, option.accepts)
  end
  return value
end

---How an option is written on the command line. `lunode.options.option` is one kind.
---@class lunode.options.syntax
---@field name string  without `--`; a short option keeps its `-`
---@field accepts? string
---@field flag? boolean  it means "yes", unless a word such as "no" follows
---@field bare? boolean  it takes no value
---@field optional? boolean  it takes a value only after `=`

local function spelling(option)
  return option.name:find "^%-" and option.name or "--" .. option.name
end

local function refuse_unknown(list, word)
  local names, advice = {}, list.if_unknown and "; " .. list.if_unknown or ""
  for _, option in ipairs(list) do
    names[#names + 1] = not option.hidden and spelling(option) or nil
    if M.one_of(option.instead_of or {})(word) then
      refuse(M.EXIT_USAGE, "unknown option %s; use --%s %s instead%s", word, option.name, option.value, advice)
    end
  end
  names[#names + 1] = "--help"
  refuse(M.EXIT_USAGE, "unknown option %s%s%s", word, suggest.hint(word, names), advice)
end

---Reads the options from words[i] up to the first other word. Raises for `M.caught`.
---@param list { [integer]: lunode.options.syntax|lunode.options.option, if_unknown: string? }
---@param words string[]
---@param i integer
---@param take fun(option: any, text: string?, word: string)  gets no text if the value is missing
---@param is_lenient? boolean  unknown options and other words are skipped
---@return integer|"help" position  of that word, which may be `--`
function M.scan(list, words, i, take, is_lenient)
  local known = {}
  for _, option in ipairs(list) do
    known[spelling(option)] = option
  end
  while words[i] and (is_lenient or words[i] ~= "--" and words[i]:find "^%-.") do
    local word, text = words[i]:match "^(%-%-[^=]+)=(.*)$"
    word = word or words[i]
    local option, following = known[word], words[i + 1]
    if words[i] == "--help" or words[i] == "-h" then
      return "help"
    elseif not option then
      if not is_lenient then
        refuse_unknown(list, word)
      end
    elseif text and option.bare then
      refuse(M.EXIT_USAGE, "%s takes no value", word)
    elseif text or option.bare or option.optional then
      take(option, text, word)
    elseif option.flag and M.yes_no(following or "") == nil then
      take(option, "yes", word)
    else
      -- The next option was hardly meant as the value of a setting; after `=` anything is.
      local is_option = following and option.value and known[following:match "^[^=]*"]
      i = i + 1
      take(option, not is_option and following or nil, word)
    end
    i = i + 1
  end
  return i
end

-- The text of a config file's value, as if it were on the command line.
local function text_of(option, entry)
  local value, typed = entry.value, entry.typed
  local kind = math.type(value) or type(value)
  -- Where text is wanted, 007 is not 7. A date, or an operand with a leading zero, is not meant as arithmetic.
  local is_data = typed and (tonumber(typed) or typed:find "^%d%d%d%d%-%d%d?%-%d%d?$"
    or typed:gsub("0[xX]%x+", "1"):gsub("[eE]%-?%d+", ""):find "%f[%d.]0%d")
  if typed and (option.type == "string" or option.type == "secret" or is_data and option.parse(typed) == typed) then
    return typed
  elseif typed and #(typed:match "^%-?0[xX]0*(%x+)$" or "") > 16 then -- 16 digits are a mask, even if it is negative
    refuse(M.EXIT_USAGE, "%s: the value of %s is too large for an integer; give %s", entry.where, entry.key,
      option.accepts)
  elseif is_data and not tonumber(typed) then
    refuse(M.EXIT_USAGE, "%s: Lua reads the value of %s as arithmetic; give %s, and put text in quotes", entry.where,
      entry.key, option.accepts)
  elseif kind == "boolean" and (option.parse == M.yes_no or option.type == "boolean" or option.is_lenient) then
    return value and "yes" or "no"
  elseif kind == "float" and (option.type == "number" or option.is_lenient) then
    return ("%.17g"):format(value)
  elseif kind ~= "string" and kind ~= "integer" then
    refuse(M.EXIT_USAGE, "%s: %s is a %s; give %s", entry.where, entry.key, kind, option.accepts)
  end
  return tostring(value)
end

-- Extends a list by the items that it lacks, or a map by all pairs.
local function combine(earlier, later)
  if not later[1] then
    return collections.merge(earlier, later)
  end
  local is_listed = collections.set_of(earlier)
  for _, item in ipairs(later) do
    earlier[#earlier + 1] = not is_listed[item] and item or nil
  end
  return earlier
end

-- Returns {value, text, warning} after one more use of an option. A repetition is not refused, because wrappers rely
-- on it to override their defaults. The warning has no values, which may be passwords.
local function add_use(option, earlier, text, where, replaces)
  local value = parse_value(option, text, where)
  if not earlier or earlier.text == text then
    return earlier or { value, text = text }
  elseif option.repeats and not replaces then
    return { combine(earlier[1], value), text = text, warning = earlier.warning }
  end
  return { value, text = text, warning = M.REPEATED:format(where) }
end

-- Returns a map of option names to {value}. `loaded` has the file for a second pass, because it may be a pipe.
local function read_config(list, path, loaded, is_lenient)
  loaded[path] = loaded[path]
    or table.pack(config.load(path, list.other_format, is_lenient or list.extended ~= nil))
  local entries, err, source = table.unpack(loaded[path], 1, 3)
  for _, option in ipairs(source and list or {}) do
    local key = M.config_key(option.name)
    if option.type == "secret" and source:find(key .. "[^%w_]") then
      err = ("%s: invalid Lua, not shown because the file has the secret %s; put strings in quotes"):format(
        err:match "^.-:%d+" or path, key)
    end
  end
  if not entries then
    refuse(M.EXIT_FAILURE, "config file: %s", err)
  end
  local keys, known, found = {}, {}, {}
  for _, option in ipairs(list) do
    if not option.only_first then
      local key = M.config_key(option.name)
      keys[#keys + 1], known[key] = not option.hidden and key or nil, option
    end
  end
  for _, entry in ipairs(entries) do
    local option = known[type(entry.key) == "string" and M.config_key(entry.key)] -- `["log-level"]` in a table, too
    if option then
      local where, earlier = entry.where .. ": " .. entry.key, found[option.name]
      if entry.is_duplicate and option.protects then
        refuse(M.EXIT_USAGE, "%s is in the table twice, and Lua keeps only the last; join the values with a comma",
          where)
      end
      local use = add_use(option, earlier and not earlier.is_read and earlier, text_of(option, entry), where,
        entry.is_conditional)
      use.is_read, use.warning = entry.is_read, entry.is_duplicate and M.REPEATED:format(where) or use.warning
      found[option.name] = use
    elseif not is_lenient then
      local key = tostring(entry.key)
      refuse(M.EXIT_USAGE, "%s: unknown key %s%s", entry.where, key, suggest.hint(key, keys))
    end
  end
  return found
end

-- An empty variable counts as none, so that `LUNODE_X= lunode …` takes one away.
local function variable(name, getenv)
  local text = getenv(M.variable(name))
  return text ~= "" and text or nil
end

-- The path of a credential that systemd has for an option: --requirepass-file, say, in a file of that name.
local function credential(name, getenv)
  local dir = name:find "%-file$" and getenv "CREDENTIALS_DIRECTORY"
  local path = dir and dir .. "/" .. name
  local file = path and io.open(path, "rb")
  if file then
    file:close()
    return path
  end
end

-- Option, environment or credential: {value}, or nil.
local function from_outside(option, given, getenv)
  local texts, use = given[option.name], nil
  if texts then
    for _, text in ipairs(texts) do
      local is_replaced = not option.repeats and text ~= texts[#texts] -- so it need not be valid
      use = is_replaced and {} or add_use(option, use, text, "--" .. option.name)
    end
    return use
  end
  local text = variable(option.name, getenv)
  if text then
    return { parse_value(option, text, M.variable(option.name)) }
  end
  local path = credential(option.name, getenv)
  return path and { path }
end

-- Names the protections that end when one list replaces another.
local function dropped(option, unused, used)
  local names = {}
  for _, name in ipairs(option.protects and unused and suggest.names(unused) or {}) do
    names[#names + 1] = not used[name] and name or nil
  end
  return names[1] and ("; add %s to it, or clients can use the original name"):format(table.concat(names, ", ")) or ""
end

local function gather(list, words, getenv, loaded, is_lenient)
  local given = {}
  local position = M.scan(list, words, 1, function(option, text, word)
    given[option.name] = given[option.name] or {}
    table.insert(given[option.name], text or refuse(M.EXIT_USAGE, "%s needs a value: %s", word, option.accepts))
  end, is_lenient)
  if position == "help" then
    return "help"
  elseif words[position] then
    refuse(M.EXIT_USAGE, "unexpected argument %q", words[position])
  end
  local outside, path = {}, nil
  for _, option in ipairs(list) do
    outside[option.name] = from_outside(option, given, getenv)
    if option.name == "config" and outside.config then
      path = outside.config[1]
    end
  end
  local in_file = path and read_config(list, path, loaded, is_lenient) or {}
  local sources = {}
  local settings, warnings, unused_locals = {}, {}, path and loaded[path][4] or {}
  for _, option in ipairs(list) do
    local found = outside[option.name] or in_file[option.name]
    local value = found and found[1]
    if not found and option.default then
      value = option.parse(option.default)
    end
    settings[option.setting or M.config_key(option.name)] = value
    sources[option.name] = outside[option.name] and "outside" or in_file[option.name] and "file"
    warnings[#warnings + 1] = found and found.warning
    if option.repeats and outside[option.name] and in_file[option.name] then
      warnings[#warnings + 1] = ("%s: %s is not used, because --%s or %s replaces the whole list"):format(path,
        M.config_key(option.name), option.name, M.variable(option.name))
        .. dropped(option, in_file[option.name][1], value)
    end
    if option.repeats and given[option.name] and variable(option.name, getenv) then
      warnings[#warnings + 1] = ("%s is not used, because --%s replaces the whole list"):format(
        M.variable(option.name), option.name) .. dropped(option, option.parse(variable(option.name, getenv)), value)
    end
    if found and (outside[option.overridden_by] or in_file[option.overridden_by]) then
      warnings[#warnings + 1] = ("%s is not used, because %s is also given"):format(option.name, option.overridden_by)
    end
    if not found and unused_locals[M.config_key(option.name)] then
      refuse(M.EXIT_USAGE, "%s: `local %s` is not a setting; remove `local`", path, M.config_key(option.name))
    end
  end
  for _, option in ipairs(list.replaced or {}) do -- a script's settings have taken their names
    settings[option.setting or M.config_key(option.name)] = option.default and option.parse(option.default)
  end
  warnings_of[settings] = warnings
  sources_of[settings] = sources
  return settings
end

---What a function returns; where it raises {message, code}, as one that reads settings does: nil and these.
---@param fn function
---@param ... any
---@return any result
---@return string? message, integer? code
function M.caught(fn, ...)
  local ok, result = pcall(fn, ...)
  if ok then
    return result
  elseif type(result) == "table" then
    return nil, result.message, result.code
  end
  error(result, 0)
end

---Reads the settings of a verb. The option called "config", where there is one, names the config file.
---The list's field `other_format` is passed to `config.load`. If the list does not accept the input, its field
---`extended` gets the settings that it does know, and returns a longer list for a second attempt.
---@param list { [integer]: lunode.options.option, extended: function? }
---@param words string[]  the command line after the verb
---@param getenv fun(name: string): string?
---@return table|"help"|nil settings  by config key
---@return string? message  one line: what is wrong, where it was given, what is accepted
---@return integer? code    the exit code for that
function M.read(list, words, getenv)
  local loaded = {}
  local settings, message, code = M.caught(gather, list, words, getenv, loaded)
  local known = not settings and list.extended and M.caught(gather, list, words, getenv, loaded, true)
  if type(known) == "table" then
    return M.caught(gather, list.extended(known), words, getenv, loaded)
  end
  return settings, message, code
end

---As `read`, but skips what the list does not have.
---@param list lunode.options.option[]
---@param words string[]
---@param getenv fun(name: string): string?
---@return table? settings  nil after an error, or for --help
function M.peek(list, words, getenv)
  local settings = M.caught(gather, list, words, getenv, {}, true)
  return type(settings) == "table" and settings or nil
end

---Where the value of an option comes from. "outside" is the command line or the environment.
---@param settings table  the result of `read`
---@param name string
---@return "outside"|"file"|"default"
function M.source_of(settings, name)
  return sources_of[settings][name] or "default"
end

---Reports the values that `read` has not used. This is a separate step because the settings say how to log.
---@param settings any  the result of `read`
---@param report fun(warning: string): any
function M.report_unused(settings, report)
  for _, warning in ipairs(warnings_of[settings] or {}) do
    report(warning)
  end
end

-- Every start compares each foreign variable with each option, so the distance is computed only for names of a similar
-- length, and without their common prefix.
local function is_typo_of(name, candidate)
  local first = #"LUNODE_" + 1
  return math.abs(#name - #candidate) <= 2 and suggest.distance(name:sub(first), candidate:sub(first)) <= 2
end

---Variables that look like a misspelt one of ours. Other LUNODE_* variables are nobody's business.
---@param list lunode.options.option[]
---@param names string[]  all variables that are set
---@return { name: string, meant: string }[]
function M.misspelt(list, names)
  local ours, known, found = {}, {}, {}
  for i, option in ipairs(list) do
    ours[i] = M.variable(option.name)
    known[ours[i]] = true
  end
  for _, name in ipairs(names) do
    if name:find("^LUNODE_") and not known[name] then
      for _, candidate in ipairs(ours) do
        if is_typo_of(name, candidate) then
          found[#found + 1] = { name = name, meant = candidate }
          break
        end
      end
    end
  end
  return found
end

---The lines of `help` about options, in aligned columns.
---@param list lunode.options.option[]
---@param least? integer  width of the first column
---@return string
function M.help(list, least)
  local rows, width = {}, least or 0
  for _, option in ipairs(list) do
    if option.hidden then
      goto continue
    end
    local left = ("--%s %s"):format(option.name, option.value):gsub(" $", "")
    local right = option.help
    if option.default then
      right = ("%s (default %s)"):format(right, option.default)
    end
    rows[#rows + 1] = { left, right }
    width = math.max(width, utf8.len(left))
    ::continue::
  end
  rows[#rows + 1] = { "--help", "show this help" }
  for i, row in ipairs(rows) do
    rows[i] = ("  %s%s  %s"):format(row[1], (" "):rep(width - utf8.len(row[1])), row[2])
  end
  return table.concat(rows, "\n")
end

return M
