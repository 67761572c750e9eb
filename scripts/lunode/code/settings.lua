-- The settings that a script declares, such as `{ port = 8080, api_key = secret }`: their types, the options that set
-- them, and their values. It does not depend on the kind of node, and also runs in a simulated one.

local file_io = require "lunode.file_io"
local histories = require "lunode.code.settings_history"
local logger = require "lunode.logger"
local secrets = require "lunode.util.secrets"
local suggest = require "lunode.errors.suggest"
local text_file = require "lunode.util.text_file"
local yes_no = require("lunode.options.values").yes_no

local M = {}

local MAX_SETTINGS, MAX_SECRET = 256, 64 << 10
local EXIT_FAILURE, EXIT_USAGE = 1, 2
local KEY = "settings." -- keeps a script's values apart from those of the node's options
-- The options that are as old as settings, so that no script has their names. A setting replaces any other option.
-- Never add to this list, or to a kind's: that would stop the scripts that use the name.
local RESERVED = " listen data engine console no-console http config log-level log-format tls-clients tls-http "
  .. "tls-cluster tls-cert-file tls-key-file tls-ca-cert-file tls-auth-clients id cluster-listen cluster-init "
  .. "cluster-secret cluster-secret-file cluster-alternate-secret-file "

---The long form of a setting.
---@class lunode.setting
---@field default? string|number|boolean  without one, the setting is required
---@field type? "string"|"integer"|"number"|"boolean"|"port"|"secret"  (default: that of `default`, or "string"). A
---  "port" is one that the node listens on; a setting named `port` has this type
---@field help? string  one line for `--help`

---@class lunode.node.setting: lunode.setting
---@field name string

M.secret = { type = "secret" }

local function integer(text)
  local number = text:find "^%-?%d+$" and tonumber(text)
  return math.type(number) == "integer" and number or nil
end

local TYPES = {
  string = { value = "TEXT", accepts = "a string", parse = tostring },
  secret = { value = "TEXT", accepts = "a string", parse = tostring },
  integer = { value = "N", accepts = "an integer", parse = integer },
  boolean = { value = "", accepts = "yes or no", parse = yes_no },
  number = { value = "NUMBER", accepts = "a number", parse = function(text)
    local number = tonumber(text)
    return number and math.abs(number) < math.huge and number or nil
  end },
  port = { value = "PORT", accepts = "a port from 0 to 65535", parse = function(text)
    local port = integer(text)
    return port and port >= 0 and port <= 65535 and port or nil
  end },
}
local OF_DEFAULT = { ["nil"] = "string", string = "string", integer = "integer", float = "number", boolean = "boolean" }

-- The value as its type has it; nil if it is not of that type.
local function convert(parse, value)
  local text = math.type(value) == "float" and ("%.17g"):format(value) or tostring(value)
  if OF_DEFAULT[math.type(value) or type(value)] and value ~= nil then
    return parse(text)
  end
end

local function declare_one(name, given)
  if type(name) ~= "string" or not name:find "^%l[%l%d_]*$" or name == "help" then
    return nil, "a name must consist of lowercase letters, digits and _, and cannot be help"
  end
  given = type(given) == "table" and given or { default = given }
  local field = suggest.unknown_key(given, { default = true, type = true, help = true })
  if field then
    return nil, ("unknown field %s; a table can have default, type and help"):format(field)
  end
  local kind = given.type or OF_DEFAULT[math.type(given.default) or type(given.default)]
  kind = name == "port" and kind == "integer" and not given.type and "port" or kind
  if not TYPES[kind] then
    return nil, "the type must be one of " .. table.concat(suggest.names(TYPES), ", ")
  elseif type(given.help or "") ~= "string" then
    return nil, "help must be a string"
  elseif kind == "secret" and (given.default or "") ~= "" then
    return nil, 'the only default of a secret is "", because the script is stored in the log and in backups'
  end
  local default = convert(TYPES[kind].parse, given.default)
  if default == nil and given.default ~= nil then
    return nil, "the default must be " .. TYPES[kind].accepts
  end
  return { name = name, type = kind, default = default, help = given.help }
end

---Validates the `settings` of a definition.
---@param given? table<string, string|number|boolean|lunode.setting>
---@return lunode.node.setting[]? declared  sorted by name
---@return string? err
function M.declare(given)
  given = given or {}
  if type(given) ~= "table" then
    return nil, ("settings must be a table, got a %s"):format(type(given))
  end
  local declared = {}
  for i, name in ipairs(suggest.names(given)) do
    local setting, err = declare_one(name, given[name])
    if not setting then
      return nil, ("settings.%s: %s"):format(tostring(name), err)
    elseif i > MAX_SETTINGS then
      return nil, ("settings: the limit is %d settings"):format(MAX_SETTINGS)
    elseif setting.type == "secret" and given[name .. "_file"] ~= nil then
      return nil, ("settings.%s_file: this name is taken by the file of the secret %s"):format(name, name)
    end
    declared[i] = setting
  end
  return declared
end

-- ---------------------------------------------------------------- options

local function dashed(name)
  return (name:gsub("_", "-"))
end

---@param declared lunode.node.setting[]
---@return lunode.options.option[]
function M.options(declared)
  local list = {}
  local function add(name, kind, help, value)
    list[#list + 1] = {
      name = dashed(name), setting = KEY .. name, value = value or TYPES[kind].value, help = help,
      accepts = TYPES[kind].accepts, parse = TYPES[kind].parse, flag = kind == "boolean", type = kind,
    }
  end
  for _, setting in ipairs(declared) do
    local name, default = setting.name, setting.default
    default = type(default) == "boolean" and (default and "yes" or "no") or default == "" and '""' or default
    add(name, setting.type, ("%s (%s)"):format(setting.help or TYPES[setting.type].accepts,
      default and "default " .. default or "required"))
    if setting.type == "secret" then
      list[#list].help = list[#list].help .. "; visible in `ps`, so prefer the environment variable or a file"
      add(name .. "_file", "string", ("file that contains the secret %s"):format(name), "FILE")
    end
  end
  return list
end

-- ---------------------------------------------------------------- values

local function read_secret(name, found)
  local path = found[KEY .. name .. "_file"]
  if not path then
    return found[KEY .. name] ~= "" and found[KEY .. name] or nil
  elseif found[KEY .. name] then
    return nil, ("the secret %s is given both directly and as a file; remove one of them"):format(name)
  end
  local text, err = file_io.read_now(path, MAX_SECRET)
  if text then
    text, err = text_file.unmark(text, path)
  end
  text = text and text:match "^.*%S"
  return text, not text and ("the secret %s cannot be read: %s"):format(name, err or path .. " is empty") or nil
end

-- `known` has the names that the options and the config file accept, if those are not all of `declared`.
local function resolve(declared, found, known)
  local values = {}
  for _, setting in ipairs(declared) do
    local name = setting.name
    local value, err = found[KEY .. name], nil
    if setting.type == "secret" then
      value, err = read_secret(name, found)
      secrets.add(value)
      secrets.variables["LUNODE_" .. name:upper()] = true
    end
    if err then
      return nil, err, EXIT_FAILURE
    elseif value == nil then
      value = setting.default
    end
    if value == nil then
      return nil, ("the setting %s is missing; give --%s%s, the environment variable LUNODE_%s, or %s in the config "
        .. "file"):format(name, dashed(name), setting.type == "secret" and "-file" or "", name:upper(), name)
        .. (known and not known[name] and ", and install the script that declares it" or ""), EXIT_USAGE
    end
    values[name] = value
  end
  return values
end

---Where a node finds the values of its script's settings.
---@class lunode.node.settings_source
---@field private base { [integer]: lunode.options.option, [string]: any }  the node's own
---  options, and what its kind adds to RESERVED
---@field package find fun(list: lunode.options.option[]): table|string|nil, string?, integer?
---@field package history lunode.node.settings_history
---@field package own table<string, string>  the types of the settings in the script's file, by name
---@field package warned table<string, boolean>  removed settings that are still given
---@field package expected table<string, true?>  the settings of a script that has yet to run
---@field package found table?  the options as of the last `read`, if a script has had settings
---@field verify? fun(list: lunode.options.option[]): string?  of a running node: why it would not start again
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.settings_source" }

---@param base lunode.options.option[]  the node's own options
---@param find fun(list: lunode.options.option[]): table|string|nil, string?, integer?  as the parser's `read`
---@return lunode.node.settings_source
function M.source(base, find)
  return setmetatable({
    base = base, find = find, history = histories.new(), own = {}, warned = {}, expected = {},
  }, metatable)
end

---A source for a node without a command line, such as a simulated one: these values, then the environment.
---@param given? table<string, any>  may be changed between two reads
---@param getenv? fun(name: string): string?  (default: no environment)
---@return lunode.node.settings_source
function M.given(given, getenv)
  given = given or {}
  return M.source({}, function(list)
    local found, names = {}, {}
    for _, option in ipairs(list) do
      local name = option.setting:sub(#KEY + 1)
      local value, variable = given[name], getenv and getenv("LUNODE_" .. name:upper())
      if value == nil and variable ~= "" then
        value = variable
      end
      names[name], found[option.setting] = true, convert(option.parse, value)
      if value ~= nil and found[option.setting] == nil then
        return nil, ("the setting %s must be %s"):format(name, option.accepts), EXIT_USAGE
      end
    end
    local name, hint = suggest.unknown_key(given, names)
    if name then
      return nil, ("there is no setting %s%s"):format(name, hint), EXIT_USAGE
    end
    return found
  end)
end

-- The options of all settings that a script of this node has had. They accept any value.
local function earlier_options(self)
  local declared, types = {}, self.history.types
  for i, name in ipairs(suggest.names(types)) do
    declared[i] = { name = name, type = TYPES[types[name]] and types[name] or "string" }
  end
  local list = M.options(declared)
  for _, option in ipairs(list) do
    option.hidden, option.is_lenient, option.parse = true, true, tostring
  end
  return list
end

---The node's options with those of the script. A setting that the script no longer has stays acceptable: the command
---line of a running process cannot change, and the node must be able to restart with it.
---@param declared lunode.node.setting[]
---@return lunode.options.option[]? list
---@return string? err
function methods:options(declared)
  local list = { other_format = self.base.other_format, election_timeout = self.base.election_timeout, replaced = {} }
  local taken = {}
  local own, earlier, is_script = M.options(declared), earlier_options(self), {}
  for _, options in ipairs { own, earlier } do
    for _, option in ipairs(options) do
      is_script[option.name] = true
    end
  end
  local reserved = RESERVED .. (self.base.reserved or "")
  for _, option in ipairs(self.base) do
    if is_script[option.name] and not reserved:find(" " .. option.name .. " ", 1, true) then
      table.insert(list.replaced, option)
    else
      list[#list + 1], taken[option.name] = option, true
    end
  end
  for _, option in ipairs(own) do
    if taken[option.name] then
      return nil, ("the setting %s conflicts with lunode's option --%s; rename it"):format(
        option.setting:sub(#KEY + 1), option.name)
    end
    list[#list + 1], taken[option.name] = option, true
  end
  for _, option in ipairs(earlier) do
    list[#list + 1], taken[option.name] = not taken[option.name] and option or nil, true
  end
  function list.extended(known)
    self:load(known.data)
    return self:options(declared)
  end
  return list
end

---Learns which settings the node has had before this process.
---@param dir string?  its data directory
function methods:load(dir)
  return dir and self.history:load(dir)
end

---Accepts the settings of a script that has yet to run.
---@param declared lunode.node.setting[]
function methods:expect(declared)
  for _, setting in ipairs(declared) do
    self.history.types[setting.name] = setting.type
    self.expected[setting.name] = true
  end
end

---Records the settings in the data directory from now on. REQUIRES: `load` was called, and the directory exists.
---@param dir string?
function methods:keep(dir)
  return dir and self.history:keep(dir)
end

local function warn_of_removed(self, found)
  for _, name in ipairs(suggest.names(self.history.types)) do
    local is_removed = not (self.own[name] or self.expected[name])
    if is_removed and not self.warned[name] and (found[KEY .. name] or found[KEY .. name .. "_file"]) then
      self.warned[name] = true
      logger.warn("the script no longer has the setting %s; remove it once all members run this script", name)
    end
  end
end

---Reads the values for the script's file, and the files that they name, again. Secrets are redacted from now on.
---@param declared lunode.node.setting[]
---@param is_trial? boolean  nothing is recorded until `accept`
---@return table<string, string|number|boolean>? values
---@return string? err, integer? exit_code
function methods:read(declared, is_trial)
  local list, err = self:options(declared)
  err = err or list and self.verify and self.verify(list)
  if err or not list then
    return nil, err, EXIT_USAGE
  elseif #declared == 0 and self.base[1] and not next(self.history.types) then
    return {} -- the node itself reads the config file, and reports its errors
  end
  local found, message, code = self.find(list)
  if type(found) ~= "table" then
    return nil, message, code
  end
  local values
  values, err, code = resolve(declared, found)
  self.found = found
  if values and not is_trial then
    self:accept(declared, values)
  end
  return values, err, code
end

---Records the values that `read` has returned as those of the script's file.
---@param declared lunode.node.setting[]
---@param values table<string, string|number|boolean>
function methods:accept(declared, values)
  if self.found then
    self.own = {}
    for _, setting in ipairs(declared) do
      self.own[setting.name] = setting.type
      self.expected[setting.name] = nil
    end
    self.history:record(declared, values)
    warn_of_removed(self, self.found)
  end
end

-- The configuration is written for the script's file. A setting that this has removed or retyped keeps its last value,
-- unless a valid one is still given.
local function read_for_logged_code(self, declared)
  local list, err = self:options(declared)
  if not list or #declared == 0 then
    return list and {}, err
  end
  for _, option in ipairs(list) do
    if option.type then
      option.is_lenient, option.parse = true, tostring
    end
  end
  local texts, message = self.find(list)
  if type(texts) ~= "table" then
    return nil, message
  end
  local found, needed = {}, {}
  for i, setting in ipairs(declared) do
    local key, own = KEY .. setting.name, self.own[setting.name]
    local has_become_secret = own == "secret" and setting.type ~= own -- so its last value is no longer recorded
    local value = convert(TYPES[setting.type].parse,
      has_become_secret and read_secret(setting.name, texts) or texts[key])
    if value == nil and texts[key] ~= nil and not own then
      return nil, ("the setting %s must be %s"):format(setting.name, TYPES[setting.type].accepts)
    elseif own ~= setting.type and (value == nil or own) and self.history:last(setting) ~= nil then
      value = self.history:last(setting)
    elseif value == nil and setting.default == nil then -- the file may have given it a default
      value = self.history:last_required(setting)
    end
    found[key] = value
    found[key .. "_file"] = setting.type == "secret" and texts[key .. "_file"] or nil
    -- With its default, the old code would sign or authenticate with an empty secret.
    needed[i] = setting.type == "secret" and own ~= "secret" and self.history:was_given(setting.name)
      and { name = setting.name, type = "secret" } or setting
  end
  return resolve(needed, found, self.history.types)
end

---The source for code that comes from the log, and may be older or newer than the script's file.
---@return table source  with the method `read`
function methods:for_logged_code()
  return { read = function(_, declared)
    return read_for_logged_code(self, declared)
  end }
end

---Reads one of the node's own options again.
---@param declared lunode.node.setting[]  which the config file may set too
---@param key string  its config key
---@return any value
---@return string? err
function methods:option(declared, key)
  local list, err = self:options(declared)
  if not list then
    return nil, err
  end
  local found, message = self.find(list)
  if type(found) ~= "table" then
    return nil, message
  end
  return found[key]
end

---What the script sees: read-only, and an error for a name that it has not declared.
---@param get fun(): table<string, any>?  the current values; nil while the script is loading
---@return table<string, any>
function M.view(get)
  local function values()
    return get() or error("settings have no values while the script is loading; read them inside a function "
      .. "(in a custom node, from self.settings)", 3)
  end
  return setmetatable({}, {
    __name = "lunode.settings", __inspect = get,
    __index = function(_, name)
      local value = values()[name]
      if value == nil then
        error(("there is no setting %s%s"):format(tostring(name), suggest.hint(tostring(name),
          suggest.names(values()))), 2)
      end
      return value
    end,
    __newindex = function(_, name)
      error(("the setting %s is read-only"):format(tostring(name)), 2)
    end,
    __pairs = function()
      local all, i = values(), 0
      local names = suggest.names(all)
      return function()
        i = i + 1
        return names[i], all[names[i]]
      end
    end,
  })
end

---The options that give one of several nodes on a host its own ports: each port setting plus the node's index.
---@param declared lunode.node.setting[]
---@param values table<string, any>
---@param index integer  from 1
---@return string[] words
function M.ports(declared, values, index)
  local words = {}
  for _, setting in ipairs(declared) do
    if setting.type == "port" and values[setting.name] > 0 then
      words[#words + 1] = ("--%s=%d"):format(dashed(setting.name), values[setting.name] + index - 1)
    end
  end
  return words
end

---Names the settings whose values differ, for the report of a reload.
---@param old table<string, any>?
---@param new table<string, any>?
---@return string[]
function M.changed(old, new)
  local list = {}
  for _, key in ipairs(require("lunode.sorted").keys(new or {})) do
    list[#list + 1] = (old or {})[key] ~= (new or {})[key] and "the setting " .. key or nil
  end
  return list
end

return M
