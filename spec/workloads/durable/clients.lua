-- The clients of the durability workload, in a simulated node or in a real process. Each has its own rows, repeats a
-- request until it is answered, and compares each reply with its model of those rows.

local http = require "lunode.http"
local prng = require "spec.support.prng"
local rpc = require "lunode.rpc"
local task = require "lunode.task"
local udp = require "lunode.udp"

local M = {}

local TIMEOUT, PAUSE = 0.25, 0.004 -- seconds
local KEYS = { "a", "b", "c", "d" }
local ALL = { "put", "put", "put", "delete", "move", "clear", "abort", "get" }

-- Each returns a function that sends a request once, and returns the reply if there is one; and one that closes.
local protocols = {}

function protocols.tcp(host, port)
  local stream
  local function close()
    if stream then stream:close() end
    stream = nil
  end
  return function(request)
    stream = stream or task.connect(host, port, { connect_timeout = TIMEOUT, read_timeout = TIMEOUT })
    local reply = stream and stream:write(request .. "\n") and stream:read_line()
    if not reply then close() end
    return reply
  end, close
end

function protocols.udp(host, port)
  local id, reply
  local socket = assert(udp.bind("0.0.0.0", 0, { on_message = function(_, data)
    if data:match "^%S+" == id then reply:resolve(data) end
  end }))
  return function(request)
    id, reply = request:match "^%S+", task.event()
    socket:send(request, host, port)
    return (reply:wait(TIMEOUT))
  end, function() socket:close() end
end

function protocols.rpc(host, port)
  local peer = rpc.peer(host .. ":" .. port, { timeout = TIMEOUT, max_backoff = 0.1 })
  return function(request) return (peer:call("execute", { request })) end, function() peer:close() end
end

function protocols.http(host, port)
  return function(request)
    local response = http.request("POST", ("http://%s:%d/"):format(host, port), { body = request, timeout = TIMEOUT })
    return response and response.status == 200 and response.body or nil
  end, function() end
end

local function apply(rows, name, a, b)
  if name == "put" then
    rows[a] = b
  elseif name == "delete" then
    rows[a] = nil
  elseif name == "move" then
    local value = rows[a] or "none"
    rows[a] = nil
    rows[b] = value
  elseif name == "clear" then
    for _, key in ipairs(KEYS) do
      if a <= key and key < b then rows[key] = nil end
    end
  else
    return false
  end
  return true
end

local function describe(id, number, rows)
  local words = { id, number }
  for _, key in ipairs(KEYS) do
    words[#words + 1] = rows[key] and key .. "=" .. rows[key] or nil
  end
  return table.concat(words, " ")
end

local function work(run, client)
  local random, rows, number = prng.new(run.seed * 100 + client), {}, 0
  local send, close = protocols[run.protocol](run.host, run.port)
  while not (run.is_over or run.violation) do
    local id, name = run.answered[client] + 1, random:pick(run.operations or ALL)
    local a, b = random:pick(KEYS), name == "put" and id .. ("x"):rep(random:int(0, 200)) or random:pick(KEYS)
    number = apply(rows, name, a, b) and number + 1 or number
    local request, reply = ("%d c%d %d %s %s %s"):format(id, client, number, name, a, b), nil
    while not (reply or run.is_over) do
      task.sleep(random:int(0, 10) * PAUSE)
      reply = send(request)
      if reply == id .. " FULL" then
        reply, run.refusals = nil, (run.refusals or 0) + 1
      end
    end
    local expected = describe(id, number, rows)
    if reply and reply ~= expected then
      run.violation = ("a write is lost: after %q, the server has %q and not %q"):format(request, reply, expected)
    end
    run.answered[client] = id
  end
  close()
end

---Starts the clients, which stop at `run.is_over`. `run.operations` restricts their next requests.
---@param run table  seed, protocol, host, port and answered, a zero for each client; gets the fields `violation`
---  and `refusals`
---@return lunode.task[]
function M.start(run)
  local tasks = {}
  for client in ipairs(run.answered) do
    tasks[client] = task.spawn(work, run, client)
  end
  return tasks
end

---Returns a function that tells whether each client has had this many more replies, and raises a violation.
function M.progress(run, count)
  local before = table.move(run.answered, 1, #run.answered, 1, {})
  return function()
    if run.violation then error(run.violation, 0) end
    for client, answered in ipairs(run.answered) do
      if answered < before[client] + count then return false end
    end
    return true
  end
end

return M
