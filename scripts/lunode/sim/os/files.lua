-- lunode.file_io in a simulated world: the files that a node was given, and those that it has written. They survive its
-- processes, and power cuts, as a real write is done only when it is on the disk. A directory exists only
-- through the paths of its files.

local collections = require "lunode.util.collections"
local file_histories = require "lunode.sim.file_history"
local fs = require "lunode.util.fs"
local hash = require "lunode.hash"
local posix = require "lunode.posix"
local sorted = require "lunode.sorted"

local M = {}

local MAX_QUEUED = 1024 -- operations behind the running one, as in the real thread pool
local TAIL = 20 -- bytes at the end of a file that a report shows, because a torn record would be there

local MESSAGES = { ENOENT = "No such file or directory", EMSGSIZE = "the file is too long",
  ENOSPC = "No space left on device", EIO = "Input/output error", ENOTDIR = "Not a directory",
  EISDIR = "Is a directory" }

---Whether a relative path names a real file.
---@param path string
---@return boolean?
function M.is_in_project(path)
  return path:find "^[^/\0][^\0]*$" and fs.kind(path) == "file"
end

local function describe(path, code)
  local text = path .. ": " .. MESSAGES[code]
  if code == "ENOENT" and M.is_in_project(path) then
    return text .. "; a simulated node has only the files in its option `files`"
  end
  return text
end

M.MESSAGES, M.describe = MESSAGES, describe

---@param node lunode.sim.node
---@return table<string, string>  the contents of its files, by path
function M.of(node)
  node.disk.files = node.disk.files or collections.merge({}, node.options.files)
  return node.disk.files
end

---Adds to the node's history that its script reads a file.
---@param node lunode.sim.node
---@param path string
---@param operation? lunode.sim.file_operation  if it is there already
---@param code? string  of its failure
function M.note_read(node, path, operation, code)
  operation = operation or node.disk.history:add("reads " .. path)
  operation.tail = nil
  local text = M.of(node)[path]
  if code then
    file_histories.fail(operation, code)
  elseif text == "" then
    operation.outcome = "it is empty"
  else
    operation.outcome, operation.tail = #text .. " B", text:sub(-TAIL)
  end
end

local function as_directory(path)
  return (((path .. "/"):gsub("//+", "/")):gsub("^%./", ""))
end

local function is_directory(files, path)
  local prefix = as_directory(path)
  for file in pairs(files) do -- the order does not show
    if as_directory(file):sub(1, #prefix) == prefix then
      return true
    end
  end
  return false
end

-- A file has no time of its own, so it counts as modified when its contents are first seen.
local function stamp_of(node, path, text)
  node.disk.stamps = node.disk.stamps or {}
  local stamps, version = node.disk.stamps, hash.of(0, text)
  if not stamps[path] or stamps[path].version ~= version then
    stamps[path] = { version = version, modified = math.floor(node:wall_clock(node.loop:time())) }
  end
  return stamps[path]
end

---@param node lunode.sim.node
---@return table
function M.module(node)
  local disk, files = node.disk, M.of(node)

  local queue = {} -- operations run one at a time, in the order of the calls

  -- `begin` returns how long the disk takes for an operation, and then `finish` returns its result, or nil and a code.
  local function run_first()
    local operation = queue[1]
    node.loop:internal_timer(operation.begin(), function()
      local result, code = operation.finish()
      table.remove(queue, 1)
      if queue[1] then
        run_first()
      end
      if code then
        return operation.callback(nil, describe(operation.path, code), code)
      end
      operation.callback(result)
    end)
  end

  local function enqueue(path, callback, begin, finish)
    if #queue > MAX_QUEUED then
      error("too many file operations are queued (1000)", 4)
    end
    queue[#queue + 1] = { path = path, callback = callback, begin = begin, finish = finish }
    if #queue == 1 then
      run_first()
    end
  end

  local function enqueue_read(path, callback, fn)
    local function begin()
      local seconds = disk:delay "sync"
      if files[path] then
        disk:begin_step { action = "reads", name = path, ends = node.loop:time() + seconds, is_read = true }
      end
      return seconds
    end
    enqueue(path, callback, begin, function()
      local code = disk:failure "sync"
      if code then
        return nil, code
      end
      return fn()
    end)
  end

  local function enqueue_write(path, text, is_append, callback)
    local operation = disk.history:add((is_append and "appends to " or "replaces ") .. path)
    local function begin()
      return disk:begin_file_write(path, text, is_append, operation.place)
    end
    enqueue(path, callback, begin, function()
      local code = disk:end_file_write()
      operation.outcome = #text .. " B"
      if code then
        file_histories.fail(operation, code)
      end
      return not code or nil, code
    end)
  end

  -- Returns the callback of a read, which first adds the outcome to the history.
  local function noting(path, callback)
    local operation = disk.history:add("reads " .. path)
    return function(text, err, code)
      M.note_read(node, path, operation, code)
      return callback(text, err, code)
    end
  end

  local function read(path, max)
    local text = files[path]
    local code = disk:read() or not text and "ENOENT" or #text > max and "EMSGSIZE" or nil
    return not code and text or nil, code
  end

  return {
    read = function(path, max, callback)
      enqueue_read(path, noting(path, callback), function()
        return read(path, max)
      end)
    end,
    read_now = function(path, max)
      local text, code = read(path, max)
      if code then
        return nil, describe(path, code), code
      end
      return text
    end,
    readdir = function(path) -- of the node's own files, or else of the project's, which `require` and `loadfile` read
      local prefix, names = as_directory(path), {}
      for file in pairs(files) do -- into another table
        local own = as_directory(file)
        local name = own:sub(1, #prefix) == prefix and own:match("^[^/]+", #prefix + 1)
        if name then
          names[name] = true
        end
      end
      if next(names) then
        return sorted.keys(names)
      elseif files[path] then
        return nil, describe(path, "ENOTDIR"), "ENOTDIR"
      end
      return posix.readdir(path)
    end,
    resolve = function(path)
      return path
    end,
    write = function(path, text, _, callback)
      enqueue_write(path, text, false, callback)
    end,
    append = function(path, text, _, callback)
      enqueue_write(path, text, true, callback)
    end,
    open = function(path, callback)
      local function on_read(text, err, code)
        if not text then
          return callback(nil, err, code)
        end
        callback({ text = text, close = function() end }, #text)
      end
      enqueue_read(path, noting(path, on_read), function()
        return read(path, math.maxinteger)
      end)
    end,
    open_inside = function(path, _, callback) -- there are no links
      path = files[path] and path or path:gsub("^%./", "")
      local function on_read(text, err, code)
        if not text then
          return callback(nil, err, code)
        end
        local stamp = stamp_of(node, path, text)
        callback({ text = text, close = function() end }, #text, stamp.version, stamp.modified, false)
      end
      enqueue_read(path, noting(path, on_read), function()
        if not files[path] and is_directory(files, path) then
          return nil, "EISDIR"
        end
        return read(path, math.maxinteger)
      end)
    end,
    read_cached = function() end, -- every read meets the disk's delays and faults
    read_at = function(path, handle, offset, max, callback)
      enqueue_read(path, callback, function()
        local code = disk:read()
        if code then
          return nil, code
        end
        local text = files[path]
        if text and #text > #handle.text and text:sub(1, #handle.text) == handle.text then -- it was appended to
          handle.text = text
        end
        return handle.text:sub(offset + 1, offset + max)
      end)
    end,
  }
end

return M
