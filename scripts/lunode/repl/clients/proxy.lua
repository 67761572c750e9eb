-- The objects that stand for peers at the prompt. Each wraps a library's object, and passes on to it every name that
-- the prompt does not define itself. Its state is in a link, which no user sees. Knows no protocol.

local collections = require "lunode.util.collections"
local inspect = require "lunode.repl.inspect"
local own_files = require "lunode.util.own_files"
local sorted = require "lunode.sorted"
local task = require "lunode.task"

local M = {}

local TIMEOUT = 5 -- seconds

---@alias lunode.repl.where { address: string, host: string, port: integer? }

---@class lunode.repl.link : lunode.repl.talking
---@field kind string
---@field address string
---@field where lunode.repl.where
---@field client any  the library's object
---@field options table  for the library
---@field timeout number  seconds for a call
---@field closed boolean
---@field done lunode.task.event  resolved when it is closed
---@field state fun(): string  while it is not closed
---@field ping fun(): number?  measures the latency in seconds, in a task; it may raise
---@field release fun()  closes the library's object
---@field close fun()
---@field [string] any  what a kind of client adds

local links = setmetatable({}, { __mode = "k" }) -- object → link
local helps = setmetatable({}, { __mode = "k" }) -- object or method → the name of its type, and its methods

---A link without its `client`, `state` and `release`.
---@param kind string
---@param where table
---@param options table
---@param feed lunode.repl.feed?
---@return lunode.repl.link
function M.link(kind, where, options, feed)
  local link = {
    kind = kind, address = where.address, where = where, options = collections.merge({}, options), feed = feed,
    timeout = options.timeout or TIMEOUT, closed = false, done = task.completion(), left = task.event(),
    ping = function() end,
  }
  link.options.timeout = nil
  function link.close()
    link.closed = true
    link.release()
    link.done:resolve()
    if feed then
      feed:close()
    end
  end
  return link
end

---@param link lunode.repl.link
---@param seconds any  an argument of a method
---@return number seconds
function M.seconds(link, seconds)
  if seconds ~= nil and (type(seconds) ~= "number" or seconds ~= seconds or seconds < 0) then
    error("seconds must be a non-negative number", 0)
  end
  return seconds or link.timeout
end

local function results_of(ok, ...)
  if ok then
    return ...
  end
  local err = ...
  error(type(err) == "string" and own_files.after_position(err) or err, 0)
end

---Calls a library's function. Its errors about arguments lose their position, which would be in the prompt's source.
---@param fn function
---@param ... any
---@return any ...
function M.attempt(fn, ...)
  return results_of(pcall(fn, ...))
end

---@param link lunode.repl.link
---@return string
function M.state(link)
  return link.closed and "closed" or link.state()
end

local function signatures(letter, own)
  local lines = {}
  for i, key in ipairs(sorted.keys(own)) do
    local info, parameters = debug.getinfo(own[key], "u"), {}
    for n = 2, info.nparams do
      local name = debug.getlocal(own[key], n)
      parameters[n - 1] = not name:find "^excess" and name or nil -- see lunode.errors.ignored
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

local function call_library(link, name, ...)
  return M.attempt(link.client[name], link.client, ...)
end

local function library_names(link)
  local index = getmetatable(link.client).__index
  return type(index) == "table" and sorted.keys(index) or {}
end

local function call_recorded(session, call, link, key, ...)
  local arguments = table.pack(...)
  session.on_call(link, key, arguments)
  local results = table.pack(call(link, key, ...))
  if session.on_call then
    session.on_call(link, key, arguments, results)
  end
  return table.unpack(results, 1, results.n)
end

---Makes a type of objects.
---@param name string    of the type, as the prompt shows it
---@param letter string  of a variable, for the example in an error
---@param own table<string, fun(link: lunode.repl.link, ...: any): any>  its methods; `close` has a default
---@param remote? { other: function, names: function }  if all other names are the peer's methods: other(link, name, …)
---  calls one, and names(link) lists them for completion
---@return fun(link: lunode.repl.link): table  makes an object for a link
function M.type(name, letter, own, remote)
  own.close = own.close or function(link)
    link.close()
  end
  local own_names, help = sorted.keys(own), { name = name, letter = letter, own = own }
  local other, list_names = call_library, library_names
  if remote then
    other, list_names = remote.other, remote.names
  end
  local function call(link, key, ...)
    if own[key] then
      return own[key](link, ...)
    end
    return other(link, key, ...)
  end
  local function bind(key)
    local function method(self, ...)
      local link = links[self] or error(("call it as a method: %s:%s(…)"):format(letter, tostring(key)), 0)
      local session = link.feed and link.feed.session
      if session and link.has_talked then
        session.replay.is_impossible = true
      end
      if session and session.on_call then
        return call_recorded(session, call, link, key, ...)
      end
      return call(link, key, ...)
    end
    helps[method] = help
    return method
  end
  local bound = {}
  local metatable = {
    __name = name,
    __index = function(object, key)
      local client = links[object].client
      if key == "_client" then
        return client
      elseif not (own[key] or remote) then
        local value = type(key) == "string" and client[key] or nil
        if type(value) ~= "function" then
          return value
        end
      end
      if not own[key] then
        return bind(key)
      end
      bound[key] = bound[key] or bind(key)
      return bound[key]
    end,
    __complete = function(self)
      local names = list_names(links[self])
      return table.move(names, 1, #names, #own_names + 1, { table.unpack(own_names) })
    end,
    __tostring = function(self)
      local link = links[self]
      return ("%s %s (%s)"):format(name, inspect.escape(link.address), M.state(link))
    end,
  }
  return function(link)
    local object = setmetatable({}, metatable)
    links[object], helps[object] = link, help
    return object
  end
end

return M
