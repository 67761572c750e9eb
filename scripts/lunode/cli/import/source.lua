-- The source of an import: a dump file, a Redis server, or all primaries of a Redis Cluster. Functions raise errors.

local addresses = require "lunode.net.options"
local rdb = require "lunode.redis.rdb"
local redis = require "lunode.redis"
local replica = require "lunode.redis.replica"
local task = require "lunode.task"

local M = {}

local TIMEOUT = 10 -- seconds
local SLOTS = 16384
local DUMP_ATTEMPTS = 10 -- FLUSHALL, for example, makes a server discard the dump that it is writing

---Receives the contents of a dump.
---@class lunode.import.sink
---@field key fun(database: integer, key: string, expiry: integer?, value: lunode.redis.value)
---@field library fun(code: string)
---@field module? fun(name: string)  called for a module's data that belongs to no key
---@field strings? lunode.redis.rdb.on_strings

---Reads a dump file.
---@param path string
---@param sink lunode.import.sink
function M.read_file(path, sink)
  local file <close>, why = io.open(path, "rb")
  if not file then
    error((tostring(why):gsub("^.*: ", "")), 0)
  end
  local rest, err = rdb.read(function()
    task.yield() -- so that signals are handled
    return file:read(1 << 18)
  end, sink.key, sink.library, sink.module, sink.strings)
  if not rest then
    error(err, 0)
  elseif rest ~= "" or file:read(1) then
    error("more data follows the dump, as in an append-only file, and was not imported; import a file written by SAVE",
      0)
  end
end

---Starts replicating from a server, and reads its dump.
---@param address string
---@param as lunode.redis.source
---@param sink lunode.import.sink
---@return lunode.redis.replica
function M.read_server(address, as, sink)
  local attempts = 0
  while true do
    local link, why = replica.connect(address, as)
    if not link then
      error(why, 0)
    end
    local ok, err, is_absent = link:read_dump(sink.key, sink.library, sink.module, sink.strings)
    if ok then
      return link
    end
    link:close()
    attempts = attempts + 1
    if not is_absent or attempts == DUMP_ATTEMPTS then
      error(err, 0)
    end
  end
end

---@param address string
---@param as lunode.redis.source
---@param ... string
---@return string
local function ask(address, as, ...)
  local client <close> = redis.connect(address, {
    timeout = TIMEOUT, user = as.user, password = as.password, tls = as.tls,
  })
  local reply, err, code = client:call(...)
  if not reply then
    error(("%s does not answer %s: %s%s"):format(address, table.concat({ ... }, " "), err,
      code == "NOPERM" and "; the user needs +psync +replconf +ping +info, and in a cluster +cluster|nodes" or ""), 0)
  end
  return reply
end

---Returns the id of a server's process, which is the same under all of its addresses.
---@param address string
---@param as lunode.redis.source
---@return string?
function M.run_id(address, as)
  return ask(address, as, "INFO", "server"):match "run_id:(%x+)"
end

---Returns whether a server has a module that may define data types. Valkey's script engine is a module, too.
---@param address string
---@param as lunode.redis.source
---@return boolean
function M.has_modules(address, as)
  return ask(address, as, "INFO", "modules"):gsub("module:name=lua,", ""):find "module:name=" ~= nil
end

---Returns the position of a server's replication stream, which covers every write that the server has acknowledged.
---@param address string
---@param as lunode.redis.source
---@return string history, integer offset
function M.position(address, as)
  local info = ask(address, as, "INFO", "replication")
  local history, offset = info:match "master_replid:(%x+)", info:match "master_repl_offset:(%d+)"
  if info:find "master_link_status:down" then
    error(address .. " is a replica that has lost its primary, so it may lack writes; import from the primary", 0)
  elseif not (history and offset) then
    error(address .. " does not report its replication offset", 0)
  end
  return history, assert(math.tointeger(offset))
end

---Returns the servers that together have all keys, and a description that changes if keys move between them.
---@param address string  any node
---@param as lunode.redis.source
---@return string[] addresses, string layout
function M.primaries(address, as)
  if not ask(address, as, "INFO", "cluster"):find "cluster_enabled:1" then
    return { address }, ""
  end
  local list, layout, covered = {}, {}, 0
  for line in ask(address, as, "CLUSTER", "NODES"):gmatch "[^\n]+" do
    local id, host, port, ranges = line:match "^(%x+) (%S*):(%d+)%S* %S+ %S+ %d+ %d+ %d+ %S+ (%d[%d -]*)"
    if id then
      list[#list + 1] = host == "" and address or addresses.join(host, math.tointeger(port))
      layout[#layout + 1] = id .. " " .. ranges
      for first, last in ranges:gmatch "(%d+)%-?(%d*)" do
        covered = covered + (last == "" and 1 or last - first + 1)
      end
    end
  end
  for _, primary in ipairs(list) do -- only the nodes that take part in a migration show it
    if ask(primary, as, "CLUSTER", "NODES"):find "%[%d+%-[<>]%-" then
      error("the source cluster is migrating slots; start again with an empty node when it has finished", 0)
    end
  end
  if covered ~= SLOTS then
    error(("it is a Redis Cluster node that knows the owners of %d of %d slots; repair the cluster first"):format(
      covered, SLOTS), 0)
  end
  table.sort(list)
  table.sort(layout)
  return list, table.concat(layout, "\n")
end

return M
