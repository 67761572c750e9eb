-- Custom nodes: a script provides the protocol, and lunode provides identity, peers, storage, options, the console,
-- metrics and shutdown. Guide: docs/guide/node.md.

local settings = require "lunode.code.settings"
local suggest = require "lunode.errors.suggest"

local M = {}

---The definition of a custom node, for `node.define`.
---@class lunode.node.definition
---@field name string  letters, digits, _ and -. Members with different names refuse each other
---@field settings? table<string, string|number|boolean|lunode.setting>  the defaults of `self.settings`; each setting
---  is also an option, an environment variable and a config key
---@field start fun(self: lunode.node.self)  runs when the process starts, and again at each reload. It cannot wait
---@field stop? fun(self: lunode.node.self)  runs as a task at shutdown, for at most two seconds, after the handlers
---  have finished and while the store and the connections are open

---The value of a setting that has no default and is never logged.
---@type lunode.setting
M.secret = settings.secret

---Defines a custom node. A script that returns the result runs with `lunode run`, `lunode up` and `world:cluster`.
---@param definition lunode.node.definition
---@return table
function M.define(definition)
  if type(definition) ~= "table" then
    error(("node.define: expected a table with name and start, got a %s"):format(type(definition)), 2)
  end
  suggest.check("node.define", definition, { "name", "settings", "start", "stop" }, 2)
  local name = definition.name
  local declared, err = settings.declare(definition.settings)
  if type(name) ~= "string" or #name > 64 or not name:find "^%a[%w_-]*$" then
    err = "name must be a letter followed by at most 63 letters, digits, _ or -"
  elseif type(definition.start) ~= "function" then
    err = "start must be a function, as in start = function(self) … end"
  elseif definition.stop ~= nil and type(definition.stop) ~= "function" then
    err = "stop must be a function, as in stop = function(self) … end"
  end
  if err then
    error("node.define: " .. err, 2)
  end
  return setmetatable({ name = name, settings = declared, start = definition.start, stop = definition.stop },
    { __name = "lunode.node" })
end

return M
