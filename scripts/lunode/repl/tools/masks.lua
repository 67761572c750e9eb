-- Turns the variables, results and errors of a running function into text without secrets, for all tools.
--
-- A value has other names in other functions: `password` in a handler may be `given` in its helper. So the whole stack
-- decides. It also tells which client's call is running, so that the tools hide what `trace` hides of that call.

local inspect = require "lunode.repl.inspect"
local own_files = require "lunode.util.own_files"
local secrets = require "lunode.repl.secrets"
local source_lines = require "lunode.repl.source_lines"

local M = {}

local MAX_LEVELS = 30
local MAX_MESSAGE = 300 -- bytes
local MAIN_THREAD = debug.getregistry()[1]
-- The modules that call handlers, the variable in which each has the call, and its field with the name. Reading their
-- frames costs the calls nothing, and works after a tail call has erased the handler's own frame.
local DISPATCHERS = {
  { "rpc/", "ctx", "name" },
  { "http/", "request", "path" },
  { "service/", "call", "name" },
  { "service/", "record", "name" },
  { "service/", "name" },
  { "migrations/service/", "name" },
  { "kv/custom/", "entry", "name" },
}

---@class lunode.repl.mask
---@field package name string?  of a call or a function, such as "login", which makes all of its values secret
---@field private starts string[]  the first bytes of secret strings
local methods = {}
local metatable = { __index = methods }

local function add_name(self, name)
  if not self.name and type(name) == "string" and secrets.is_sensitive(name) then
    self.name = name
  end
end

local function add_call(self, thread, level, source)
  for _, dispatcher in ipairs(DISPATCHERS) do
    local folder, variable, field = table.unpack(dispatcher)
    if own_files.path(source, folder) then
      local value = source_lines.variables(thread, level, {}, true)[variable]
      if field and type(value) == "table" then
        value = rawget(value, field)
      end
      add_name(self, value)
    end
  end
end

local function add_secret(self, value)
  if type(value) == "string" and #value >= 4 then -- a text may end inside of the value
    table.insert(self.starts, inspect.inspect(value:match "^....[\x80-\xbf]*"):sub(2, -2))
  end
end

local function add_stack(self, thread)
  for level = MAX_LEVELS, 0, -1 do
    local info = debug.getinfo(thread, level, "Sn")
    if info and own_files.path(info.source) then
      add_call(self, thread, level, info.source)
    elseif info and info.what ~= "C" then
      add_name(self, info.name)
      for name, value in pairs((source_lines.variables(thread, level, {}))) do
        if self.name or secrets.is_sensitive(name) then
          add_secret(self, value)
        end
      end
    end
  end
end

---@param name? string  of the function or the call
---@param thread? thread  in which it runs; not the running one
---@return lunode.repl.mask
function M.new(name, thread)
  local self = setmetatable({ name = nil, starts = {} }, metatable)
  add_name(self, name)
  if thread then
    if thread ~= MAIN_THREAD then -- kv resumes its handlers from there
      add_stack(self, MAIN_THREAD)
    end
    add_stack(self, thread)
  end
  return self
end

---@param name string?  of a call
---@param arguments any[]
---@return lunode.repl.mask
function M.of_call(name, arguments)
  local self = M.new(name)
  for _, value in ipairs(self.name and arguments or {}) do
    add_secret(self, value)
  end
  return self
end

---@param text string  that may quote a secret
---@return string
function methods:text(text)
  for _, start in ipairs(self.starts) do
    if text:find(start, 1, true) then
      return "(redacted)"
    end
  end
  return text
end

---@param value any  an argument, a result or a variable
---@param name? string  of the variable
---@return string
function methods:value(value, name)
  if self.name and secrets.is_secret_field(self.name, value) then
    name = self.name
  end
  return self:text(source_lines.brief(secrets.masked(value, name)))
end

---As source_lines.describe_locals. After a local such as `line = "AUTH …"`, the other strings may be its parts.
---@param thread thread
---@param level integer
---@param with_upvalues? boolean
---@return string[]
---@return integer count
function methods:locals(thread, level, with_upvalues)
  local follows = false
  return source_lines.describe_locals(thread, level, function(value, name)
    if type(value) == "string" then
      if follows then
        return "(redacted)"
      end
      follows = secrets.is_sensitive(value:match "^%a+%f[%s\0]" or "")
    end
    return self:value(value, name)
  end, with_upvalues)
end

---The first line of an error, without its position.
---@param err any
---@return string
function methods:error(err)
  if type(err) ~= "string" then
    return self:text(source_lines.brief(secrets.masked(err)))
  end
  local message = tostring(secrets.masked((err:sub(1, 64 << 10):match "^[^\n]*":gsub("^%S+:%d+: ", ""))))
  return self:text(#message > MAX_MESSAGE and message:sub(1, MAX_MESSAGE) .. "…" or message)
end

return M
