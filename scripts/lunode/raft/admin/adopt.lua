-- Makes a data directory that holds a state, and is no member's, that of a cluster's first member, who founds it alone;
-- the others join. So a cluster comes back from a backup. REQUIRES: nobody else has the directory open.
--
-- The rows are copied to where a member has them. Until one last write of the directory's own store it stays what it
-- was, so after a crash amid this the next start begins anew.

local buggify = require "lunode.buggify"
local core = require "lunode.raft.core"
local data = require "lunode.raft.storage.data"
local founding = require "lunode.raft.admin.founding"
local loop = require "lunode.loop"
local pieces = require "lunode.raft.storage.pieces"
local stores = require "lunode.store"

local M = {}

local DATA = "data-0" -- as a member names it
local BATCH = buggify.value("raft adoption batch", 4 << 20, 100) -- bytes that gather before they are written

---@class lunode.raft.adopt_options
---@field rows lunode.store_handle  of the directory itself, which holds the state
---@field log lunode.log_handle     of the directory, with nothing behind `index` that counts
---@field dir string
---@field index integer             of the last entry in it; 0: the state is the initial one
---@field version? integer          of that entry (default 1)
---@field time? integer             of that entry (default: now)
---@field entries? fun(): string?   the payloads of the commands that follow it; "" for an entry without one
---@field release? lunode.raft.release  that the first configuration names
---@field cluster string
---@field id string
---@field address string
---@field left? string[]  prefixes of the rows that stay behind, such as those about members of another cluster
---@field state? fun(): string?, string?  iterates over the state, if that is not in `rows`
---@field pieces? fun(): string?  the same for a snapshot: its pieces in order, of any size
---@field more? string[]  rows that it gets besides: row, value, row, …

local function is_left(row, prefixes)
  for _, prefix in ipairs(prefixes) do
    if row:sub(1, #prefix) == prefix then
      return true
    end
  end
  return false
end

local function copy_rows(from, to, left)
  local bytes = 0
  for row, value in from do
    if not is_left(row, left) then
      to:put(row, value)
      bytes = bytes + #row + #value
    end
    if bytes >= BATCH then
      local ok, err, code = to:commit()
      if not ok then
        return nil, err, code
      end
      bytes = 0
    end
  end
  return true
end

-- To where a member has the state.
local function copy(options)
  local dir = options.dir .. "/" .. DATA
  local ok, err, code = data.remove(dir) -- what an attempt before has left
  if not ok then
    return nil, err, code
  end
  local to
  to, err, code = stores.open(dir, { engine = options.rows:stats().engine, cache = 1 << 20, for_node = true })
  if not to then
    return nil, err, code
  end
  ok, err, code = copy_rows(options.state or options.rows:scan "", to, options.left or {})
  if ok then
    for i = 1, #(options.more or {}), 2 do
      to:put(options.more[i], options.more[i + 1])
    end
    local _ = options.index > 0 and to:advance(options.index)
    ok, err, code = to:commit(true)
  end
  to:close()
  return ok, err, code
end

-- The member commits them once it has elected itself.
local function append(log, options)
  local ok, err, code = log:truncate_suffix(options.index + 1) -- those of an attempt before
  if ok then
    ok, err, code = log:set_state(1)
  end
  for payload in options.entries do
    if ok then
      ok, err, code = log:append(payload == "" and core.NOOP or core.COMMAND, payload, 1)
    end
  end
  if ok then
    return log:close() -- which syncs it
  end
  return nil, err, code
end

-- The last write of the directory's own store.
local function found(options)
  local rows = options.rows
  rows:delete_range ""
  local chunks = 0
  for chunk in pieces.split(options.pieces or "") do
    chunks = chunks + 1
    rows:put("chunk/restored/" .. (">I4"):pack(chunks), chunk)
  end
  founding.found_alone(rows, {
    cluster = options.cluster, id = options.id, address = options.address, index = options.index,
    time = options.time or math.floor(loop.time() * 1000), data = not options.pieces and DATA or nil,
    name = options.pieces and options.index > 0 and "restored" or nil, chunks = chunks, version = options.version,
    release = options.release,
  })
  rows:advance(options.index + 1)
  return rows:commit(true)
end

---Whether a member founds its cluster by itself.
---@param id string
---@param founders? table<string, string>
---@return boolean
function M.founds_alone(id, founders)
  founders = founders or {}
  return founders[id] ~= nil and next(founders, next(founders)) == nil
end

---Makes the directory the member's.
---@param options lunode.raft.adopt_options
---@return boolean? ok
---@return string? err, lunode.code? code
function M.run(options)
  local ok, err, code = true, nil, nil
  if not options.pieces then
    ok, err, code = copy(options)
  end
  if ok then -- a member's entries are others than what may be there
    ok, err, code = options.log:truncate_prefix(options.index, 0)
  end
  if ok and options.entries then
    ok, err, code = append(options.log, options)
  end
  if not ok then
    return nil, err, code
  end
  return found(options)
end

return M
