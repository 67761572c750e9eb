-- Keeps a slow route from stopping the others. A handler continues when its client leaves, so such handlers pile up
-- behind a hung upstream. This module limits the connections that they occupy, and has their route refuse new requests.
-- It never interrupts or reorders a handler.

local logger = require "lunode.logger"
local loop = require "lunode.loop"
local scheduler = require "lunode.task.scheduler"

local M = {}

local MIN_LIMIT = 100 -- handlers; a small `max_connections` must not make a few departures an overload
local LOG_INTERVAL = 10 -- seconds

---The handlers of one server whose clients have left.
---@class lunode.http.overload
---@field private limit integer  of such handlers in one route
---@field private places integer  the connections that they may still occupy
---@field private counts table<string, integer>  by route
---@field private is_counted table<table, true>  by task
---@field private logged_at table<string, number>  by route
local methods = {}
local metatable = { __index = methods, __name = "lunode.http.overload" }

---@param max_connections integer
---@return lunode.http.overload
function M.new(max_connections)
  return setmetatable({
    limit = math.max(max_connections, MIN_LIMIT), places = (max_connections + 1) // 2, counts = {}, is_counted = {},
    logged_at = {},
  }, metatable)
end

---Counts a handler until its request ends. Its client may only have closed its sending side, and still expect the
---response. So its connection is dropped only if many are in that state, and it is not the first of its route.
---@param route string
---@param task table  that runs the handler
---@param conn lunode.conn
function methods:note_departure(route, task, conn)
  if self.is_counted[task] then
    return
  end
  local count = (self.counts[route] or 0) + 1
  self.counts[route], self.is_counted[task] = count, true
  local places = 0
  if self.places > 0 or count == 1 then
    places = 1
  else
    conn:reset()
  end
  self.places = self.places - places
  scheduler.add_cleanup(task, { close = function()
    self.counts[route] = self.counts[route] - 1
    self.is_counted[task] = nil
    self.places = self.places + places
  end })
end

---Whether a new request for a route must be refused. If so, it says that in the log.
---@param route string?
---@return boolean
function methods:refuses(route)
  if not route or (self.counts[route] or 0) < self.limit then
    return false
  end
  if loop.now() >= (self.logged_at[route] or -math.huge) + LOG_INTERVAL then
    self.logged_at[route] = loop.now()
    logger.warn("the route %s refuses requests, because %d of its handlers still run for clients that have left "
      .. "(max_connections); give their waits a shorter timeout, or use task.while_connected",
      route, self.counts[route])
  end
  return true
end

---The handler of a refused request.
---@return string body, integer status, table<string, string> headers
function M.refuse()
  return "this route is overloaded, so the request was not executed\n", 503, { ["Retry-After"] = "1" }
end

return M
