-- The objects that stand for peers at the prompt: their methods are what the peer knows. What a method does is the
-- link's, which no user sees. Knows no protocol.

local inspect = require "lunode.repl.inspect"
local sorted = require "lunode.sorted"

local M = {}

local links = setmetatable({}, { __mode = "k" }) -- object → link
local helps = setmetatable({}, { __mode = "k" }) -- object or method → the name of its type, and its methods

local function signatures(letter, own)
  local lines = {}
  for i, key in ipairs(sorted.keys(own)) do
    local info, parameters = debug.getinfo(own[key], "u"), {}
    for n = 2, info.nparams do
      parameters[n - 1] = debug.getlocal(own[key], n)
    end
    parameters[#parameters + 1] = info.isvararg and "…" or nil
    lines[i] = ("  %s:%s(%s)"):format(letter, key, table.concat(parameters, ", "))
  end
  return table.concat(lines, "\n")
end

---@param value any
---@return string? type  if the value is such an object, or one of its methods
---@return string? methods
function M.describe(value)
  local kind = helps[value]
  return kind and kind.name, kind and signatures(kind.letter, kind.own)
end

---Makes a type of objects.
---@param name string    of the type, as the prompt shows it
---@param letter string  of a variable, for the example in an error
---@param own table<string, fun(link: table, ...: any): any>  its methods. If `call` is one, (link, name, …), all other
---  names are methods, too
---@param list_names? fun(link: table): string[]  what the peer knows, to complete names
---@return fun(link: table): table  makes an object for a link
function M.type(name, letter, own, list_names)
  local own_names, help = sorted.keys(own), { name = name, letter = letter, own = own }
  local metatable = {
    __name = name,
    __index = function(_, key)
      local method = own[key]
      if not method and not own.call then
        return nil
      end
      local function bound(self, ...)
        local link = links[self] or error(("call it as a method: %s:%s(…)"):format(letter, tostring(key)), 0)
        if method then
          return method(link, ...)
        end
        return own.call(link, key, ...)
      end
      helps[bound] = help
      return bound
    end,
    __complete = function(self)
      local names = list_names and list_names(links[self]) or {}
      return table.move(names, 1, #names, #own_names + 1, { table.unpack(own_names) })
    end,
    __tostring = function(self)
      local link = links[self]
      return ("%s %s (%s)"):format(name, inspect.escape(link.address), link.state())
    end,
  }
  return function(link)
    local object = setmetatable({}, metatable)
    links[object], helps[object] = link, help
    return object
  end
end

return M
