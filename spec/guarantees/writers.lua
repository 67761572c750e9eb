-- Clients that keep appending to keys of their own: one for each member and each protocol that it has. The cluster's
-- history records what they were told.

local M = {}

local TIMEOUT = 2 -- seconds

-- Each opens a client, and returns a function that tries one append, and something to close.
local protocols = {}

function protocols.redis(cluster, address)
  local client = cluster:require("lunode.redis").connect(address, { timeout = TIMEOUT })
  return function(_, key, text)
    return (client:call("append", key, text))
  end, client
end

function protocols.rpc(cluster, address)
  local peer = cluster:require("lunode.rpc").peer(address, { timeout = TIMEOUT, max_backoff = 0.1 })
  return function(_, key, text)
    return (peer:call("append", { key, text }))
  end, peer
end

function protocols.http(cluster, address)
  local http = cluster:require "lunode.http"
  return function(_, key, text)
    local response = http.request("POST", ("http://%s/append"):format(address),
      { body = ('["%s", "%s"]'):format(key, text), timeout = TIMEOUT })
    return response and response.status == 200 and tonumber(response.body) or nil
  end
end

-- The service's own `protocol`: see LINE_PROTOCOL.
function protocols.line(cluster, address)
  local task, host, port = cluster:require "lunode.task", address:match "^(.*):(%d+)$"
  return function(_, key, text)
    local stream <close> = task.connect(host, tonumber(port), { connect_timeout = TIMEOUT, read_timeout = TIMEOUT })
    local line = stream and stream:write(("%s %s\n"):format(key, text)) and stream:read_line()
    return line and tonumber(line) or nil
  end
end

M.LINE_PORT = 9000
M.LINE_PROTOCOL = ([[settings = { line = %d },
  protocol = { port = "line", decoder = "line", request = function(client, line)
    client:call("append", { line:match "^(%%S+) (%%S+)$" }, tostring)
  end },]]):format(M.LINE_PORT)

local function keep_writing(cluster, state, writer, address)
  local task = cluster:require "lunode.task"
  local append, client <close> = protocols[writer.protocol](cluster, address) -- luacheck: ignore 211
  while not state.is_over do
    local is_acknowledged = cluster.history:append(append, writer.key) ~= nil
    writer.acknowledged = writer.acknowledged + (is_acknowledged and 1 or 0)
    task.sleep(is_acknowledged and cluster:random(10) / 1000 or 0.05)
  end
  writer.has_ended = true
end

---Starts the writers. Each member has the table `addresses`, by protocol.
---@return { advance: fun(count: integer), stop: fun() }
function M.start(cluster)
  local state, writers = { is_over = false }, {}
  for _, member in ipairs(cluster) do
    for _, protocol in ipairs(require("lunode.sorted").keys(member.addresses)) do
      local writer = { protocol = protocol, key = member.id .. protocol, acknowledged = 0 }
      writers[#writers + 1] = writer
      cluster.history:add(writer.key)
      cluster:spawn(function()
        keep_writing(cluster, state, writer, member.addresses[protocol])
      end)
    end
  end
  cluster.loads[#cluster.loads + 1] = state

  ---Waits until each writer has had this many more appends acknowledged.
  function state.advance(count)
    local goals = {}
    for i, writer in ipairs(writers) do
      goals[i] = writer.acknowledged + count
    end
    for i, writer in ipairs(writers) do
      cluster:till("writes of " .. writer.key, function()
        return writer.acknowledged >= goals[i]
      end)
    end
  end

  function state.stop()
    state.is_over = true
    for _, writer in ipairs(writers) do
      cluster:till(writer.key .. " to end", function()
        return writer.has_ended
      end)
    end
  end
  return state
end

return M
