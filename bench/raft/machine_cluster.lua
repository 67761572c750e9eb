-- Starts and fills a cluster of bench/raft/machine_lunode.lua, for bench/raft/machine.lua and bench/raft/snapshot.lua.
local loop = require "lunode.loop"
local ports = require "lunode.test.ports"
local rpc = require "lunode.rpc"
local servers = require "bench.scaling.server"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local M = {}

M.TIMEOUT = 120 -- seconds
local BATCH = 1000 -- records

---@param seconds number
---@param fn fun(): any
---@return any result  the first one that is not false or nil
function M.poll(seconds, fn)
  local deadline = loop.now() + seconds
  repeat
    local result = fn()
    if result then
      return result
    end
    task.sleep(0.1)
  until loop.now() > deadline
end

---An election leaves the outcome unknown. The command is not repeated, because it may have caused that election.
---@param peer any
---@param command string|integer
function M.propose(peer, command)
  assert(M.poll(M.TIMEOUT, function()
    local _, err = peer:call("propose", { command })
    return not (err and err.definite)
  end), "the cluster takes no writes")
end

---Makes a snapshot while a write waits.
---@param peer any
---@return table report  of the member
function M.snapshot(peer)
  M.propose(peer, "snapshot")
  M.propose(peer, "write")
  assert(M.poll(M.TIMEOUT, function() return peer:call("report").snapshot > 1 end), "no snapshot was made")
  return (peer:call("report"))
end

---Calls `measure` with the first member of a new cluster.
---@param binary string
---@param size integer  members
---@param records integer
---@param measure fun(member: bench.scaling.server, peer: any, dir: string)
function M.with(binary, size, records, measure)
  local members, links, initial, dir = {}, {}, {}, tmp.dir()
  for i = 1, size do
    links[i] = "127.0.0.1:" .. ports.free()
    initial[i] = ("n%d=%s"):format(i, links[i])
  end
  for i, link in ipairs(links) do
    local port = ports.free()
    members[i] = servers.spawn({
      binary, "run", "bench/raft/machine_lunode.lua", "--id", "n" .. i, "--data", dir .. "/n" .. i,
      "--listen", "127.0.0.1:" .. port, "--cluster-listen", link, "--cluster-init", table.concat(initial, ","),
    }, port)
  end
  local address = "127.0.0.1:" .. members[1].port
  local peer <close> = rpc.peer(address, { timeout = M.TIMEOUT, heartbeat_timeout = M.TIMEOUT })
  for added = 0, records - 1, BATCH do
    M.propose(peer, math.min(BATCH, records - added))
  end
  measure(members[1], peer, dir .. "/n1")
  for _, member in ipairs(members) do
    member:close()
  end
end

return M
