-- The part of `lunode test --mutate` that runs in the process of a spec file, and in every lunode process that the spec
-- starts. It replaces a source in memory when it is read, or reports which lines of the sources run. A source is
-- recognized by its text, so a spec's copy of the file is included.

local channel = require "lunode.test.channel"
local line_counts = require "lunode.util.line_counts"
local msgpack = require "lunode.msgpack"
local text_file = require "lunode.util.text_file"

local M = {}

---@class lunode.test.plan
---@field sources string[]
---@field mutant string?  replaces sources[1]; without it, lines are reported

local on_line ---@type fun(chunk: string, line: integer)?

-- A script's chunk is named without its directory.
local function is_named(path, chunk)
  return path == chunk or path:sub(-#chunk - 1) == "/" .. chunk
end

local function report_lines(paths, emit)
  local stat <close> = assert(io.open "/proc/self/stat")
  local pid = stat:read "n"
  function on_line(chunk, line)
    for path, source in pairs(paths) do
      if is_named(path, chunk) then
        emit { kind = "line", pid = pid, source = source, line = line }
      end
    end
  end
  line_counts.start(on_line)
end

---Reports each line again when it next runs.
function M.begin_test()
  if on_line then
    line_counts.stop()
    line_counts.start(on_line)
  end
end

---@param dir string  of the spec file's process: see lunode.test.runner
function M.install(dir)
  local file <close> = io.open(dir .. "/plan", "rb")
  if not file then
    return -- the process runs as another user
  end
  local plan, index_of, paths = msgpack.decode(file:read "a"), {}, {}
  for i, source in ipairs(plan.sources) do
    index_of[source] = i
  end
  local read_raw = text_file.read_raw
  local function read(path, ...)
    local text, err = read_raw(path, ...)
    if path and index_of[text] then
      paths[path] = index_of[text]
      return plan.mutant or text
    end
    return text, err
  end
  local stock_loadfile = loadfile
  local function load_file(path, ...)
    if path and index_of[read_raw(path)] then
      return text_file.load(path, ...)
    end
    return stock_loadfile(path, ...) -- whose errors have Lua's wording
  end
  rawset(text_file, "read_raw", read)
  rawset(_G, "loadfile", load_file)
  rawset(_G, "dofile", function(path)
    local chunk, err = load_file(path)
    if not chunk then
      error(err, 0)
    end
    return chunk()
  end)
  if not plan.mutant then
    report_lines(paths, channel.writer(dir .. "/events")) -- a nested `lunode test` has a channel of its own
  end
end

return M
