-- The releases that a data directory had at a given time. Those of kv are not in its entries, so a continuous backup
-- records each deploy as log/RELEASES-TIME: the node's file `releases` from TIME on, or nothing if that is unknown.

local file = require "lunode.file"
local file_io = require "lunode.file_io"
local files = require "lunode.command.files"
local fs = require "lunode.util.fs"
local loop = require "lunode.loop"
local stores = require "lunode.release.store"
local must = files.must

local M = {}

local PATH = "%s/log/RELEASES-%019d"
local UNKNOWN = "%s is damaged, or the backup has missed a deploy, so a restore to that time gets the release before "
  .. "it; deploy the one that you need"

---@param dir string
---@return integer[] times  of its records, in ascending order
function M.times(dir)
  local times = {}
  for _, name in ipairs(fs.names(dir .. "/log") or {}) do
    times[#times + 1] = math.tointeger(name:match "^RELEASES%-(%d+)$")
  end
  return times
end

---@param dir string
---@param time integer?  milliseconds since the epoch (default: at the end)
---@return lunode.node.release_store  the last ones that are known by then
---@return string? warning  why the node may have had later ones
function M.releases_at(dir, time)
  local store, warning = stores.read(dir), nil
  for _, since in ipairs(M.times(dir)) do
    if time and since > time then
      break
    end
    local path = PATH:format(dir, since)
    local recorded = stores.decode(file_io.read_now(path, stores.MAX_BYTES) or "")
    warning = not recorded and UNKNOWN:format(path) or nil
    if recorded and not stores.is_newer(store, recorded) then -- a node may have run from the directory since
      store = recorded
    end
  end
  return store, warning
end

local function write(dir, time, bytes)
  must(file.write(PATH:format(dir, time), bytes, { mode = "0600" }))
end

---Records the node's releases if they have changed, or raises an error. In a task.
---@param dir string  of a base backup
---@param peer lunode.rpc.peer
---@param known lunode.node.release_store  the last ones that were recorded
---@param confirmed integer  a time at which the node still had those
---@return lunode.node.release_store  `known` if they have not
function M.record(dir, peer, known, confirmed)
  local status, err = peer:call("release", { "status" })
  if err and err.code ~= "ENOMETHOD" then
    error(err.message, 0)
  elseif err or status.generation == known.generation then
    return known
  end
  local store = must(stores.fetch(peer))
  local after_one_deploy = stores.with(known, store.current, store.generation)
  local has_gap = table.concat(stores.names(store)) ~= table.concat(stores.names(after_one_deploy))
  local time = status.since
  -- After a restart, only the generation can tell the time. It comes from the clock of `lunode deploy`,
  -- but for stopped members, or without a leader, it is just the next number.
  if not time then
    local now = math.floor(loop.time() * 1000)
    has_gap = has_gap or store.generation <= math.max(confirmed, known.generation + 1)
    time = has_gap and now or math.min(store.generation, now)
  end
  write(dir, math.max(time, confirmed + 1), stores.encode(store))
  if has_gap and time > confirmed + 1 then
    write(dir, confirmed + 1, "")
  end
  return store
end

return M
