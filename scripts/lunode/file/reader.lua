-- The open file that `file.open` returns, and what the HTTP server needs to send one.

local file_io = require "lunode.file_io"
local loop = require "lunode.loop"
local task = require "lunode.task"

local M = {}

local CHUNK = 64 << 10 -- bytes
local WARM_SECONDS = 1 -- for which the page cache is trusted to keep what a thread has just read

---@param start fun(callback: function)
---@return any ...  the arguments of the callback
local function await(start)
  local done = task.completion()
  start(function(...)
    done:resolve(...)
  end)
  return done:wait()
end

---The beginning of a file that is known to be in the page cache. The readers of one version of the file share it.
---@class lunode.file.warmth
---@field bytes integer
---@field expires number  by `loop.clock`

---@return lunode.file.warmth
function M.new_warmth()
  return { bytes = 0, expires = 0 }
end

---An open file, as `file.open` returns it. It keeps its contents if `file.write` replaces the path.
---@class lunode.file.reader
---@field size integer  bytes, when it was opened
---@field package path string
---@field package source lunode.file_io.handle|string|false  an open file, or the contents; false once it is closed
---@field package offset integer
---@field package warmth lunode.file.warmth?
local methods = {}
local metatable = { __index = methods, __name = "lunode.file.reader" }

---@param path string
---@param source lunode.file_io.handle|string  the contents are those of a file in a deployed release
---@param size integer
---@param warmth? lunode.file.warmth
---@return lunode.file.reader
function M.new(path, source, size, warmth)
  return setmetatable({ size = size, path = path, source = source, offset = 0, warmth = warmth }, metatable)
end

---Reads the next chunk, of at most 64 KiB.
---@return string? chunk  nil at the end of the file
---@return string? err, lunode.code? code
function methods:read()
  local source, offset = self.source, self.offset
  if not source then
    error(("reader:read: %s is closed"):format(self.path), 2)
  end
  local chunk, err, code
  if type(source) == "string" then
    chunk = source:sub(offset + 1, offset + CHUNK)
  else
    chunk = file_io.read_cached(source, offset, CHUNK)
    if chunk then
      task.yield() -- a loop over a large file must not block other tasks
    else
      chunk, err, code = await(function(callback)
        file_io.read_at(self.path, source, offset, CHUNK, callback)
      end)
    end
  end
  if not chunk then
    return nil, err, code
  elseif self.offset ~= offset then -- another task has taken this chunk meanwhile
    return self:read()
  end
  self.offset = offset + #chunk
  return chunk ~= "" and chunk or nil
end

---@param value any
---@return boolean
function M.is_reader(value)
  return getmetatable(value) == metatable
end

---@param reader lunode.file.reader
---@return integer bytes  of its `size` that have not been read
function M.remaining(reader)
  if not reader.source then
    error(("the file %s is closed; do not close a file that a handler returns"):format(reader.path), 0)
  end
  return math.max(reader.size - reader.offset, 0)
end

---@param reader lunode.file.reader
---@param count integer  bytes
function M.skip(reader, count)
  reader.offset = reader.offset + count
end

---Returns the next bytes of an open file if all of them are in memory. It does not wait, and they do not count as read.
---@param reader lunode.file.reader
---@param count integer  at least 1
---@return string?
function M.peek(reader, count)
  local source, offset, bytes = reader.source, reader.offset, nil
  if type(source) == "string" then
    bytes = source:sub(offset + 1, offset + count)
  elseif source then
    bytes = file_io.read_cached(source, offset, count)
  end
  return bytes and #bytes == count and bytes or nil
end

---@param reader lunode.file.reader
---@param handle lunode.file_io.handle
---@param offset integer
---@param max integer
---@return integer? count  of the bytes at the offset that are now in the page cache
local function cache(reader, handle, offset, max)
  local warmth, now = reader.warmth or M.new_warmth(), loop.clock()
  if now >= warmth.expires then
    warmth.bytes, warmth.expires = 0, now + WARM_SECONDS
  elseif offset + max <= warmth.bytes then
    return max
  end
  local count = await(function(callback)
    file_io.cache(reader.path, handle, offset, max, callback)
  end)
  if count and offset <= warmth.bytes then
    warmth.bytes = math.max(warmth.bytes, offset + count)
  end
  return count
end

---Brings the next part of a file into the page cache, and offers it to `take`. If that returns true, it counts as read.
---@param reader lunode.file.reader
---@param max integer  bytes
---@param take fun(handle: lunode.file_io.handle, offset: integer, count: integer): boolean
---@return integer? count  nil if nothing was taken; `read` then returns the part, or the error
function M.pass_cached(reader, max, take)
  local source, offset = reader.source, reader.offset
  if type(source) ~= "userdata" then
    return nil
  end
  ---@cast source lunode.file_io.handle
  local count = cache(reader, source, offset, max)
  if not count or count == 0 or not take(source, offset, count) then
    return nil
  end
  reader.offset = offset + count
  return count
end

---Iterates over the rest of the file: `for chunk in reader:chunks() do`. Raises an error if a read fails. The reader is
---closed when the loop ends.
---@return fun(): string?
---@return nil, nil, lunode.file.reader
function methods:chunks()
  local function next_chunk()
    local chunk, err = self:read()
    if err then
      error(err, 0)
    end
    return chunk
  end
  return next_chunk, nil, nil, self
end

---Closes the file. Idempotent.
function methods:close()
  local source = self.source
  self.source = false
  if source and type(source) ~= "string" then
    source:close()
  end
end
metatable.__close = methods.close

return M
