-- Finds the remedy for an error that Lua has raised in a script's use of lunode: a wrong name or a wrong argument. It
-- compares the values on the stack with the API reference, so it names nothing internal. It reads the reference at
-- the first such error.

local reference = require "lunode.errors.reference"
local suggest = require "lunode.errors.suggest"

local M = {}

local MAX_LEVELS = 40 -- between the message handler and the script's frame
local MAX_KEPT = 64 -- messages
local MAX_VALUES = 255 -- Lua's limit for one frame

-- The headings of the reference, as in functions["lunode.conn"].write = "conn:write(data)".
local functions, modules = {}, {} ---@type table<string, table<string, string>>, string[]

local function read_headings()
  local owner
  for _, entry in ipairs(reference.read()) do
    if entry.level == 3 then
      functions[owner][entry.name:match "[^.:]*$"] = entry.title
    else
      owner = entry.name
      functions[owner] = functions[owner] or {}
      modules[#modules + 1] = entry.level == 1 and entry.name:match "^lunode%.(.*)" or nil
    end
  end
end

local function name_of(value)
  local meta = debug.getmetatable(value)
  return meta and rawget(meta, "__name")
end

-- The name of a value's type, if the reference has it.
local function type_of(value)
  local name = name_of(value)
  return functions[name] and name or nil
end

-- The frame whose line the message names, and the one that it has called. Each has its variables and temporaries.
local function failing_frames(message, thread)
  local called
  for level = 0, MAX_LEVELS do
    local frame = debug.getinfo(thread, level, "Slnf") --[[@as table?]]
    if not frame then
      return nil
    end
    frame.names, frame.values = {}, {}
    for i = 1, MAX_VALUES do
      frame.names[i], frame.values[i] = debug.getlocal(thread, level, i)
      if not frame.names[i] then
        break
      end
    end
    if message:find(("%s:%d: "):format(frame.short_src, frame.currentline), 1, true) == 1 then
      return frame, called
    end
    called = frame
  end
end

local CONN_FIRST = "a callback gets the connection first, as in on_read = function(conn, data)"

local function for_module(name)
  local word = name:match "^lunode%.(.*)"
  local meant = word and suggest.meant(word, modules)
  if meant then
    return ('did you mean "lunode.%s"?'):format(meant)
  elseif word then
    return "lunode's modules are " .. table.concat(modules, ", ")
  end
  return functions["lunode." .. name] and ('did you mean "lunode.%s"?'):format(name) or nil
end

local function for_global(name)
  return functions["lunode." .. name] and ('lunode has it: local %s = require "lunode.%s"'):format(name, name)
end

-- The call's temporaries are the missing method, which is nil, and then its object.
local function for_method(name, frame)
  for i = #frame.names - 1, 1, -1 do
    local object = frame.names[i] == "(temporary)" and frame.values[i] == nil and frame.values[i + 1]
    local class = type_of(object)
    if name_of(object) == "lunode.service.addresses" then
      return "service.simulate returns a list of addresses, as for world:workload(addresses, model)"
    elseif class == "lunode.conn" and string[name] then
      return CONN_FIRST
    elseif class then
      return ("%s has no method '%s'%s"):format(class, name, suggest.hint(name, suggest.names(functions[class])))
    end
  end
end

-- The table is no longer on the stack, so any module may be meant. Only a loaded one can have been misspelt.
local function for_function(name, loaded)
  local exact, near = {}, {}
  for _, module in ipairs(modules) do
    local own = functions["lunode." .. module]
    exact[#exact + 1] = own[name]
    for other, title in pairs(loaded["lunode." .. module] and own or {}) do
      near[other] = near[other] or title
    end
  end
  local found = exact[1] and table.concat(exact, ", ") or near[suggest.meant(name, suggest.names(near))]
  return found and "lunode has " .. found
end

local function for_data(frame)
  for i = 1, #frame.names do
    if type_of(frame.values[i]) == "lunode.conn" and frame.values[i].data == nil then
      return "conn.data is nil until the script sets it, as with conn.data = {} in on_connect"
    end
  end
end

local function signature_of(name, called, loaded)
  local class = type_of(called.values[1])
  if class and called.namewhat == "method" then
    return functions[class][name]
  end
  for _, module in ipairs(modules) do
    local own = loaded["lunode." .. module]
    if type(own) == "table" and rawget(own, name) == called.func then
      return functions["lunode." .. module][name]
    end
  end
end

local function for_argument(position, name, fault, called, loaded)
  local method = (functions[fault:match "^(%S+) expected"] or {})[name]
  if position == "1" and method then
    return "call it with a colon: " .. method
  elseif name == "assert" and fault == "value expected" then
    return "the call inside has no result, as with a function that raises its errors; remove the assert"
  end
  local signature = signature_of(name, called, loaded)
  local encode = fault == "string expected, got table" and "; encode a table with lunode.json or lunode.msgpack" or ""
  return signature and "the call is " .. signature .. encode
end

local function find(message, thread, loaded)
  if message:find "port %d+: Address already in use$" then
    return "another socket has that port, perhaps of an earlier run; stop its program, or choose another port"
  elseif not modules[1] then
    read_headings()
  end
  local module = message:match "^[^\n]-module '([^']*)' not found"
  if module then
    return for_module(module)
  end
  local frame, called = failing_frames(message, thread)
  if not frame then
    return nil
  elseif message:find "a lunode%.conn value" or message:find "string expected, got lunode%.conn%)" then
    return CONN_FIRST
  end
  local position, callee, fault = message:match "bad argument #(%d+) to '([%w_]+)' %((.*)%)$"
  local action, kind, name = message:match "attempt to (%a+) a nil value %((%a+) '([%w_]+)'%)$"
  if position and called then
    return for_argument(position, callee, fault, called, loaded)
  elseif action == "call" and kind == "method" then
    return for_method(name, frame)
  elseif action == "call" and kind == "field" then
    return for_function(name, loaded)
  elseif action == "index" and kind == "global" then
    return for_global(name)
  elseif action == "index" and kind == "field" and name == "data" then
    return for_data(frame)
  end
  return nil
end

-- A search takes milliseconds, and a handler may repeat its mistake for each request. The hints are kept by `loaded`,
-- so that no simulated node gets those of another.
local kept = setmetatable({}, { __mode = "k" }) ---@type table<table, { count: integer, hints: table }>

---@param message string
---@param thread thread  that has raised it, and whose stack is not yet unwound
---@param loaded table<string, any>  the script's package.loaded
---@return string? hint
function M.hint(message, thread, loaded)
  if not kept[loaded] or kept[loaded].count >= MAX_KEPT then
    kept[loaded] = { count = 0, hints = {} }
  end
  local own = kept[loaded]
  if own.hints[message] == nil then
    own.hints[message] = find(message, thread, loaded) or false
    own.count = own.count + 1
  end
  return own.hints[message] or nil
end

return M
