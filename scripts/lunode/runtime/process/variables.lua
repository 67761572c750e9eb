-- Checks the environment of a node for variables that seem to set an option and do not. If the option would protect the
-- node, that stops the start.

local logger = require "lunode.logger"
local options = require "lunode.options.parser"

local M = {}

-- These options restrict clients. Only some kinds of node have them.
local RESTRICTIONS = { "requirepass", "requirepass-file", "aclfile", "rename-command" }
local PROTECTIONS = {
  "cluster-secret", "cluster-secret-file", "tls-clients", "tls-cluster", "tls-http", "tls-auth-clients",
  "tls-ca-cert-file", table.unpack(RESTRICTIONS),
}

---@return string[]
local function variable_names()
  local names = {}
  local file = io.open("/proc/self/environ", "rb")
  if file then
    for name in file:read("a"):gmatch("([^=%z]+)=[^%z]*") do
      names[#names + 1] = name
    end
    file:close()
  end
  return names
end

---@param list lunode.options.option[]
---@param settings table
---@return string? fault
local function restriction_fault(list, settings)
  local has_option = {}
  for _, option in ipairs(list) do
    has_option[option.name] = true
  end
  local has_password = settings.requirepass ~= nil
  local is_open = has_option.requirepass and not has_password and not settings.aclfile
  if is_open and os.getenv "LUNODE_PASSWORD" and not has_option.password then -- a script may have such a setting
    return "unknown environment variable LUNODE_PASSWORD; did you mean LUNODE_REQUIREPASS?"
  end
  for _, name in ipairs(RESTRICTIONS) do
    local variable = options.variable(name)
    local value = os.getenv(variable)
    if value and value ~= "" and not has_option[name] then
      return ("%s would not restrict any client, because this kind of node has no option --%s; unset it"):format(
        variable, name)
    elseif value == "" and has_option[name] and name ~= "rename-command" and not has_password
      and not settings[options.config_key(name)] then
      return ("%s is empty; give it a value, or unset it to run without one"):format(variable)
    end
  end
end

---Logs the misspelt variables that are harmless.
---@param list lunode.options.option[]  of the kind of node
---@param settings table  as they were read
---@return string? fault  why the node must not start
function M.check(list, settings)
  local known, protects = table.move(list, 1, #list, 1, {}), {}
  for _, name in ipairs(PROTECTIONS) do
    known[#known + 1], protects[options.variable(name)] = { name = name }, true
  end
  for _, variable in ipairs(options.misspelt(known, variable_names())) do
    if protects[variable.meant] then
      return ("unknown environment variable %s; did you mean %s?"):format(variable.name, variable.meant)
    end
    logger.warn("ignoring the unknown environment variable %s; did you mean %s?", variable.name, variable.meant)
  end
  return restriction_fault(list, settings)
end

return M
