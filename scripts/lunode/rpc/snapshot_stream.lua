-- Sends the rows of a store snapshot over an RPC stream, and presents them as a snapshot at the other end. A backup
-- takes this path when the node cannot write the destination itself.
--
--   first chunk = "rows INDEX TIME TOTAL ENGINE", with "script" in place of "rows" for a plain script's store
--   then        = (key_length:u32be value_length:u32be key value)*, split into chunks at arbitrary positions

local buggify = require "lunode.buggify"
local file = require "lunode.file"
local task = require "lunode.task"

local M = {}

local LENGTHS, LENGTHS_BYTES = ">I4I4", 8
-- Bytes; also about what is read in one event loop iteration.
local CHUNK = buggify.value("snapshot stream chunk", 64 << 10, 50)

---@class lunode.node.stream_header
---@field index integer  of the last entry in the snapshot
---@field time integer   when the snapshot was taken, in milliseconds since the epoch
---@field total integer  estimated number of rows
---@field engine string
---@field is_script? boolean

---Identifies the user and the mounts of this process. If two processes agree on it, a path names the same directory for
---both, with the same permissions. Runs in a task.
---@return string? identity  nil without /proc
function M.file_system_identity()
  local mounts, status = file.read "/proc/self/mountinfo", file.read "/proc/self/status"
  local root = mounts and ("\n" .. mounts):match ".*\n(%d+ %d+ %S+ %S+) / " -- a mount ID belongs to one namespace
  local user = status and status:match "\nUid:[^\n]*\nGid:[^\n]*"
  return root and user and root .. user or nil
end

---Sends a snapshot. Raises an error if it cannot be read.
---@param ctx lunode.rpc.context
---@param snapshot lunode.snapshot
---@param header lunode.node.stream_header
---@return { rows: integer, bytes: integer, index: integer } result  for the handler to return
function M.send(ctx, snapshot, header)
  local kind = header.is_script and "script" or "rows"
  ctx:send(("%s %d %d %d %s"):format(kind, header.index, header.time, header.total, header.engine))
  local parts, pending, rows, bytes = {}, 0, 0, 0
  local function flush()
    local data = table.concat(parts)
    parts, pending = {}, 0
    for at = 1, #data, CHUNK do
      ctx:send(data:sub(at, at + CHUNK - 1))
    end
    task.sleep(0)
  end
  for key, value in snapshot:scan "" do
    table.move({ LENGTHS:pack(#key, #value), key, value }, 1, 3, #parts + 1, parts)
    rows, bytes, pending = rows + 1, bytes + #key + #value, pending + LENGTHS_BYTES + #key + #value
    if pending >= CHUNK then
      flush()
    end
  end
  flush()
  return { rows = rows, bytes = bytes, index = header.index }
end

---@param chunk string  the first chunk of a stream
---@return lunode.node.stream_header? header  nil if the stream does not carry a snapshot
function M.parse_header(chunk)
  local kind, index, time, total, engine = chunk:match "^(%l+) (%d+) (%d+) (%d+) (%w+)$"
  return index and {
    index = tonumber(index, 10), time = tonumber(time, 10), total = tonumber(total, 10), engine = engine,
    is_script = kind == "script",
  }
end

---Returns a function that reads exactly `count` bytes, or nil if the stream ends first.
---@param stream lunode.rpc.stream
---@return fun(count: integer): string?
---@return fun(): table?  the error that ended the stream
function M.reader(stream)
  local chunk, at, failure = "", 1, nil
  local function read(count)
    local parts = {}
    while #chunk - at + 1 < count do
      parts[#parts + 1], count = chunk:sub(at), count - (#chunk - at + 1)
      local received, err = stream:receive()
      if not received then
        failure = err
        return nil
      end
      chunk, at = received, 1
    end
    parts[#parts + 1], at = chunk:sub(at, at + count - 1), at + count
    return table.concat(parts)
  end
  return read, function() return failure end
end

---The part of a snapshot's interface that lunode.node.backup uses. Its iterator waits, so it runs in a task, and raises
---an error unless the sender confirms the number of rows that arrived.
---@param stream lunode.rpc.stream
---@param header lunode.node.stream_header
---@return table snapshot
function M.receive(stream, header)
  local read, rows = M.reader(stream), 0
  local snapshot
  local function next_row()
    local lengths = read(LENGTHS_BYTES)
    local key_bytes, value_bytes = LENGTHS:unpack(lengths or LENGTHS:pack(0, 0))
    local key = lengths and read(key_bytes)
    local value = key and read(value_bytes)
    if value then
      rows = rows + 1
      return key, value
    end
    local result, err = stream:result()
    if err or type(result) ~= "table" or result.rows ~= rows then
      snapshot.code = err and err.code
      error(err and err.message or "the node sent fewer rows than it counted", 0)
    end
  end
  snapshot = {
    code = nil, -- of the sender's error
    scan = function()
      return next_row
    end,
    get = function() end, -- only asked whether the snapshot is lost, which `code` tells
    applied = function()
      return header.index
    end,
    close = function() end,
  }
  return snapshot
end

return M
