-- The durability workload's server as a plain script: lunode run plain.lua DIR ADDRESS

local app = require "app"
local loop = require "lunode.loop"
local rpc = require "lunode.rpc"
local store = require "lunode.store"
local tcp_server = require "lunode.tcp_server"
local udp = require "lunode.udp"

local ports = { address = arg[2] }
local host, port = ports.address:match "^(.+):(%d+)$"

function ports:listen(options) assert(tcp_server.listen(host, tonumber(port), options)) end
function ports:bind(options) assert(udp.bind(host, tonumber(port), options)) end
function ports:serve(handlers) assert(rpc.serve(self.address, handlers)) end

if os.getenv "NEVER_SYNC" then -- the control, which the workload must find out
  local db = assert(store.open(arg[1], { group_commit = false }))
  loop.before_sleep(function() db:commit() end)
  app.serve(db, ports)
else
  app.serve(assert(store.open(arg[1])), ports)
end
