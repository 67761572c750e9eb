-- http_sockets.lua ADDRESS PID COUNT: opens WebSockets to bench/http/http_lunode.lua, exchanges one message on each,
-- and prints by how much the server's resident memory has grown for each of them.

local http = require "lunode.http"
local task = require "lunode.task"

local address, pid, count = arg[1], arg[2], assert(math.tointeger(tonumber(arg[3])))

local HEADERS = { -- about as much as a browser sends
  ["User-Agent"] = ("browser "):rep(14), ["Accept-Language"] = "en-US,en;q=0.9", Origin = "http://" .. address,
  ["Accept-Encoding"] = "gzip, deflate, br", ["Cache-Control"] = "no-cache", Pragma = "no-cache",
}

---@return number kibibytes
local function resident()
  local status <close> = assert(io.open("/proc/" .. pid .. "/status"))
  return assert(tonumber(status:read("a"):match "VmRSS:%s*(%d+)"))
end

task.spawn(function()
  local ok, err = pcall(function()
    local before = resident()
    for _ = 1, count do
      local socket = assert(http.websocket("ws://" .. address .. "/socket", { headers = HEADERS }))
      assert(socket:send "hello")
      assert(socket:receive() == "hello")
    end
    print(("%d idle WebSockets: %.1f KiB of resident memory each (target: at most 10)"):format(count,
      (resident() - before) / count))
  end)
  io.stderr:write(ok and "" or tostring(err) .. "\n")
  os.exit(ok)
end)
