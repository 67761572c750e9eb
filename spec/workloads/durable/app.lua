-- The server of the durability workload, on any store and with any protocol.
--
-- By default it counts a write in memory before it stores it, uses no transaction, and catches no error of the store.
-- With the variable CATCHES, it is written for a full disk, and answers "FULL" there.
--
-- A request is "ID CLIENT NUMBER OPERATION A B". Each client numbers its writes, so a repeated one changes nothing. The
-- reply is the ID and all that is stored for that client.

local http = require "lunode.http"

local M = {}

local CATCHES = os.getenv "CATCHES"
local PADDING = ("x"):rep(100000) -- so that the third move on a full disk exceeds what the reserve lends

local numbers = {} -- by client: that of its last write
local operations = {}

function operations.put(db, prefix, key, value)
  db:put(prefix .. key, value)
end

function operations.delete(db, prefix, key)
  db:delete(prefix .. key)
end

function operations.move(db, prefix, from, to)
  local value = db:get(prefix .. from)
  db:delete(prefix .. from)
  db:put("padding", PADDING)
  db:put(prefix .. to, value or "none")
end

function operations.clear(db, prefix, from, to)
  db:delete_range(prefix .. from, prefix .. to)
end

local function abort(db, prefix, key)
  db:delete_range(prefix, prefix .. "~")
  db:put(prefix .. key, "undone")
  error "aborted"
end

local function write(db, client, number, name, a, b)
  operations[name](db, client .. "/", a, b)
  db:put(client, number)
end

local function execute(db, request)
  local id, client, number, name, a, b = request:match "^(%S+) (%S+) (%d+) (%S+) (%S+) (%S+)$"
  local prefix = client .. "/"
  numbers[client] = numbers[client] or tonumber(db:get(client) or "0")
  local is_new = name ~= "get" and tonumber(number) == numbers[client] + 1
  if name == "abort" then
    pcall(db.transaction, db, abort, db, prefix, a)
  elseif is_new and not CATCHES then
    numbers[client] = numbers[client] + 1
    write(db, client, number, name, a, b)
  elseif is_new then
    if not pcall(db.transaction, db, write, db, client, number, name, a, b) then
      return id .. " FULL"
    end
    numbers[client] = numbers[client] + 1
  end
  local words = { id, db:get(client) or "0" }
  for key, value in db:scan_prefix(prefix) do
    words[#words + 1] = key:sub(#prefix + 1) .. "=" .. value
  end
  return table.concat(words, " ")
end

---@param ports table  with the methods `listen`, `bind` and `serve` of a custom node, and its `address`
function M.serve(db, ports)
  local protocol = os.getenv "PROTOCOL"
  if protocol == "tcp" then
    ports:listen { decoder = "line", on_message = function(_, line) return execute(db, line) end }
  elseif protocol == "udp" then
    ports:bind { on_message = function(socket, data, host, port) socket:send(execute(db, data), host, port) end }
  elseif protocol == "rpc" then
    ports:serve { execute = function(_, request) return execute(db, request) end }
  else
    assert(http.listen(ports.address, { ["POST /"] = function(request) return execute(db, request:body()) end }))
  end
end

return M
