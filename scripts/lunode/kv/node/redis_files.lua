-- Refuses the first start of `lunode kv` beside the data files of a Redis server. The node cannot load them, so an
-- application that was moved from Redis would find an empty database, and begin to write to it.
local fs = require "lunode.util.fs"
local options = require "lunode.options.parser"
local store = require "lunode.store"

local M = {}

local DUMP = "dump.rdb"

---The files in which a Redis server with these settings keeps its data.
---@param setting fun(name: string): string?  a value of its redis.conf
---@return string paths  one on each line
function M.paths(setting)
  local dir = (setting "dir" or "."):gsub("/*$", "/", 1)
  return table.concat({
    dir .. (setting "dbfilename" or DUMP),
    dir .. (setting "appenddirname" or "appendonlydir"),
    dir .. (setting "appendfilename" or "appendonly.aof"),
  }, "\n")
end

-- A user who names a new data directory has decided to start empty, which is also the first step of an import.
---@param settings table
---@return string paths  one on each line
local function ignored_paths(settings)
  local code = select(3, store.inspect(settings.data))
  local source = options.source_of(settings, "data")
  if code == "EFOREIGN" then
    return settings.data .. "/" .. DUMP
  elseif code ~= "ENOENT" or source == "outside" then
    return ""
  end
  return settings.redis_files or source == "default" and "./" .. DUMP or ""
end

---@param settings table  of `lunode kv`
---@return string? refusal
function M.refusal(settings)
  for path in ignored_paths(settings):gmatch "[^\n]+" do
    if fs.kind(path) then
      local is_inside = path == settings.data .. "/" .. DUMP
      local source = path:find "%.rdb$" and path or "REDIS_HOST:PORT"
      return ("%s holds data of Redis, which a node does not load; start the node with --data %s, and copy the "
        .. "data with `lunode import %s` if you need them"):format(path,
        is_inside and settings.data .. "/lunode-data" or settings.data, source)
    end
  end
end

return M
