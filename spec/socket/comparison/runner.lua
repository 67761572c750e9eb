-- Runs the steps of programs.lua on a kind of socket, and returns a line for each result. It runs in nginx's LuaJIT, in
-- stock Lua and in lunode.
--
-- The deliberate differences are marked with "Differs". Each of them protects the caller.
-- luacheck: globals unpack

local M = {}

local HOST, LONG, SHORT = "127.0.0.1", 30, 0.001 -- seconds
local unpack = unpack or table.unpack

local function hex(bytes)
  return (bytes:gsub(".", function(byte) return ("%02x"):format(byte:byte()) end))
end

local function show(...)
  local words = {}
  for i = 1, select("#", ...) do
    local value = select(i, ...)
    if type(value) == "string" then
      words[i] = '"' .. value:gsub("[^ -~]", function(byte) return "\\x" .. hex(byte) end) .. '"'
    elseif type(value) == "number" then -- Differs: LuaSocket's counts are floats in Lua 5.4, and print as "1.0".
      words[i] = ("%.14g"):format(value)
    else
      words[i] = type(value) == "table" and "{}" or tostring(value)
    end
  end
  while words[#words] == "nil" do
    words[#words] = nil
  end
  return table.concat(words, ", ")
end

local function outcome(ok, ...)
  return ok and show(...) or "raised"
end

local function set_timeout(run, socket, seconds)
  socket:settimeout(run.is_cosocket and seconds * 1000 or seconds)
end

local function command(run, actions)
  local words = { run.is_connected and run.connections or 0 }
  for i, action in ipairs(actions) do
    words[i + 1] = action[1] .. ":" .. hex(action[2] or "")
    run.is_reset = run.is_reset or action[1] == "reset"
  end
  assert(run.control:send(table.concat(words, " ") .. "\n"))
end

-- After this, the client's event loop has read all that the server has done: its bytes, and then its close.
local function settle(run)
  local received
  for _ = 1, 2 do
    command(run, {})
    received = assert(run.control:receive())
  end
  return received
end

-- ---------------------------------------------------------------- the steps that are not a plain call

local CALLS = {}

function CALLS.connect(run, socket, step)
  if run.is_connected and not run.is_cosocket then -- the kernel's answer depends on how often it was asked
    CALLS.close(run, socket)
  end
  set_timeout(run, socket, LONG)
  local port = step.is_refused and run.server.refusing_port or run.server.port
  local ok, err = socket:connect(HOST, port, run.is_cosocket and { pool = run.name .. port } or nil)
  if ok and not (run.is_cosocket and socket:getreusedtimes() > 0) then
    run.connections = run.connections + 1
  end
  if ok then
    socket:setoption("tcp-nodelay", true) -- Differs: LuaSocket delays small sends by default.
  elseif not run.is_cosocket then
    socket:close()
  end
  run.is_connected, run.has_timed_out, run.is_reset, run.has_failed_send = ok, false, false, false
  return ok, err
end

function CALLS.close(run, socket)
  -- Differs: LuaSocket keeps unread bytes through a close, and would give them to the next connection.
  while not run.is_cosocket and socket:dirty() do
    socket:receive(1)
  end
  run.is_connected, run.is_first = false, false
  return socket:close()
end

-- How much one call returns depends on how far each side reads ahead, so this repeats it up to the limit.
function CALLS.receiveany(_, socket, step)
  local received = ""
  repeat
    local data, err, partial = socket:receiveany(step[2] - #received)
    if not data then
      return received ~= "" and received or nil, err, partial
    end
    assert(data ~= "")
    received = received .. data
  until #received >= step[2]
  return received
end

function CALLS.receiveuntil(run, socket, step)
  local read = socket:receiveuntil(step[2], step[3])
  local data, err, partial = read()
  if err == "timeout" then -- nginx's iterator holds the start of a separator, and loses it if another call follows
    CALLS.close(run, socket)
  end
  return data, err, partial
end

function CALLS.setkeepalive(run, socket)
  -- Differs: nginx pools a connection after a timeout, and gives the late reply to the next caller.
  if not run.has_timed_out and socket:setkeepalive() then
    run.is_connected = false
    return 1
  end
  -- nginx's reason depends on its version, and on whether the unread bytes are in its buffer or in the kernel's.
  CALLS.close(run, socket)
  return nil
end

-- Differs: LuaSocket refuses an option before `connect`, and forgets it at `close`.
function CALLS.setoption(run, socket, step)
  if (run.is_cosocket or run.is_connected) and not run.has_failed_send then -- nginx keeps a dead descriptor
    return socket:setoption(step[2], step[3])
  end
end

function CALLS.getoption(run, socket, step)
  if run.is_connected and run.is_first then
    return socket:getoption(step[2])
  end
end

function CALLS.receive(run, socket, step)
  if step[2] == 0 and not run.is_cosocket then -- Differs: LuaSocket waits for a byte that it does not need.
    return nil
  elseif step[2] == "*a" and run.is_reset and run.has_failed_send then
    return nil -- Differs: once a send has reported a reset, both take the truncated input for a complete one.
  end
  return socket:receive(unpack(step, 2))
end

local function call(run, socket, step)
  local data, err, partial
  if CALLS[step[1]] then
    data, err, partial = CALLS[step[1]](run, socket, step)
  else
    data, err, partial = socket[step[1]](socket, unpack(step, 2))
  end
  run.has_timed_out = run.has_timed_out or err == "timeout"
  run.has_failed_send = run.has_failed_send or step[1] == "send" and err ~= nil
  return data, err, partial
end

-- ---------------------------------------------------------------- programs

local function run_program(run, socket, steps, lines)
  for _, step in ipairs(steps) do
    local actions = step.server or step.meanwhile
    set_timeout(run, socket, step.meanwhile and LONG or SHORT)
    if actions then
      command(run, actions)
    end
    local result = step[1] and outcome(pcall(call, run, socket, step))
    if actions then
      assert(run.control:receive())
    end
    local words = {}
    for i, action in ipairs(actions or {}) do
      words[i] = (" [server: %s]"):format(show(unpack(action)))
    end
    local line = step[1] and ("%s(%s) -> %s"):format(step[1], show(unpack(step, 2)), result) or ""
    lines[#lines + 1] = line .. table.concat(words) .. " | server has " .. settle(run)
  end
  socket:close()
end

---@param kind "cosocket"|"luasocket"
---@param new_socket function
---@param path string  of a file that returns { server = …, programs = … }
---@return string transcript  with an empty line after each program
function M.run(kind, new_socket, path)
  local input, lines = dofile(path), {}
  local run = { is_cosocket = kind == "cosocket", server = input.server, connections = 0, control = new_socket() }
  assert(run.control:connect(HOST, input.server.control_port))
  if not run.is_cosocket then
    run.control:setoption("tcp-nodelay", true)
  end
  for index, steps in ipairs(input.programs) do
    run.name, run.is_connected, run.is_first = index .. ":", false, true
    run_program(run, new_socket(), steps, lines)
    lines[#lines + 1] = ""
  end
  run.control:close()
  return table.concat(lines, "\n") .. "\n"
end

return M
