-- The clients of bench/service/watch.sh that watch lunode: one connection each, over RPC or server-sent events.
--
--   lunode run bench/service/watch_load.lua rpc|sse RPC_ADDRESS HTTP_ADDRESS WATCHERS CHANGES
--
-- Prints "ready" once all have their snapshots. The caller makes the first change. Each further one is made when all
-- watchers have the one before, so no two changes share a message.
local http = require "lunode.http"
local json = require "lunode.json"
local service = require "lunode.service"
local task = require "lunode.task"

local protocol, address, web = ...
local watchers, changes = assert(tonumber((select(4, ...)))), assert(tonumber((select(5, ...))))

local open = {}

function open.rpc()
  return assert(service.connect({ address }, { timeout = 60 }):watch "flag/")
end

function open.sse()
  local url, text = ("http://%s/service.watch?prefix=flag/"):format(web), ""
  local origin, target = url:match "^(.-)(/service.*)"
  local response = assert(http.client(origin):request("GET", target, { stream = true }))
  return function()
    while true do
      local event, rest = text:match "^(.-\n)\n(.*)$"
      text = rest or text .. assert(response:read())
      if event and event:find "\ndata: " then
        return json.decode(event:match "\ndata: ([^\n]*)")
      end
    end
  end
end

local writer, delivered = service.connect { address }, 0

local function follow(next_batch)
  for version = 1, changes do
    assert(next_batch().changes[1].value.version == version, "a change is missing")
    delivered = delivered + 1
    if delivered == watchers * changes then
      print "done"
    elseif delivered % watchers == 0 then
      assert(writer:call("set", { "dark_mode", 50 }))
    end
  end
  next_batch() -- the connection stays open until the caller has measured
end

local OPENERS = 50
local opened, ready = 0, 0
io.stdout:setvbuf "line"
for _ = 1, OPENERS do
  task.spawn(function()
    while opened < watchers do
      opened = opened + 1
      local next_batch = open[protocol]()
      next_batch()
      task.spawn(follow, next_batch)
      ready = ready + 1
      if ready == watchers then
        print "ready"
      end
    end
  end)
end
