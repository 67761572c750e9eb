-- template_luv.lua DIR PORT: the server of `lunode new server` on luv and LevelDB, for a stock lua5.4.

local database = require "database"
local uv = require "luv"

local MAX_LINE = 4096 -- bytes

database.open(arg[1])

local handlers = {}

function handlers.GET(key)
  local value = database.get(key)
  return value and "VALUE " .. value or "NONE"
end

function handlers.SET(key, value)
  database.set(key, value)
  return "OK"
end

function handlers.DEL(key)
  database.set(key, nil)
  return "OK"
end

local function execute(line)
  local command, key, value_start = line:match "^([^ ]+) ([^ ]+) ?()"
  if not handlers[command] then return "ERR expected a command and a key" end
  return handlers[command](key, line:sub(value_start))
end

local unsent = {} -- lists of replies, by connection

-- Group commit: one sync for all writes of an iteration, before any of its replies is sent.
uv.new_check():start(function()
  database.commit()
  for conn, replies in pairs(unsent) do
    unsent[conn] = nil
    local text = table.concat(replies)
    local sent = conn:try_write(text) or 0
    if sent < #text then
      conn:write(text:sub(sent + 1))
    end
  end
end)

---@return string  the incomplete line at the end
local function execute_lines(conn, input)
  local position = 1
  local newline = input:find("\n", position, true)
  while newline do
    unsent[conn] = unsent[conn] or {}
    table.insert(unsent[conn], execute(input:sub(position, newline - 1)) .. "\n")
    position = newline + 1
    newline = input:find("\n", position, true)
  end
  return input:sub(position)
end

local server = uv.new_tcp()
assert(server:bind("127.0.0.1", tonumber(arg[2])))
assert(server:listen(511, function()
  local conn, rest = uv.new_tcp(), ""
  server:accept(conn)
  conn:nodelay(true)
  conn:read_start(function(_, data)
    if data then
      rest = execute_lines(conn, rest .. data)
    end
    if not data or #rest > MAX_LINE then
      unsent[conn] = nil
      conn:close()
    end
  end)
end))
uv.run()
