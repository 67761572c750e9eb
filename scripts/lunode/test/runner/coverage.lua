-- Line coverage for `lunode test --coverage`: records it in the process of a spec file, merges the records of all
-- files, and formats them as LCOV. It reports the files under the working directory, except lunode's own modules.

local bytecode = require "lunode.test.runner.bytecode"
local line_counts = require "lunode.util.line_counts"
local own_files = require "lunode.util.own_files"
local posix = require "lunode.posix"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"

local M = {}

---@alias lunode.test.hits table<string, table<integer, integer>>  executions by path and line

-- ---------------------------------------------------------------- recording

local function without_shebang(text)
  return text and (text:gsub("^#[^\n]*", ""))
end

-- A service's scripts are loaded from texts, under names without their directories, and a spec may load an edited text
-- under the name of a file. So the text decides which file a chunk is. Its name appears in error messages, and changes
-- only if two files share it.
local function track_chunks()
  local read, load = text_file.read, load
  local path_of_text, path_of_name = {}, {}
  rawset(text_file, "read", function(path, ...)
    local text, err = read(path, ...)
    if path and text then
      path_of_text[without_shebang(text)] = path
    end
    return text, err
  end)

  local function name_of(text, name)
    local own = without_shebang((read(name)))
    text = text:gsub("\r\n?", "\n")
    local path = own == text and name or path_of_text[text]
    if not path then
      return "=" .. name -- no file has these lines
    elseif not own and (path_of_name[name] or path) == path then
      path_of_name[name] = path
      return "@" .. name
    end
    return "@" .. path
  end

  rawset(_G, "load", function(chunk, name, ...)
    if type(chunk) == "string" and chunk:byte() ~= 27 and type(name) == "string" and name:find "^@" then
      name = name_of(chunk, name:sub(2))
    end
    return load(chunk, name, ...)
  end)
  return path_of_name
end

---@param total lunode.test.hits
---@param path string
---@param lines table<integer, integer>
local function add(total, path, lines)
  local sums = total[path] or {}
  total[path] = sums
  for line, count in pairs(lines) do
    sums[line] = (sums[line] or 0) + count
  end
end

---Starts recording. REQUIRES: called on the main thread, before the spec file is loaded.
---@return fun(): lunode.test.hits stop
---@return table<string, string> path_of_name  the files of the chunks whose names are not their paths, so far
function M.record()
  local path_of_name = track_chunks()
  line_counts.start()
  return function()
    local hits = {}
    for name, lines in pairs(line_counts.stop()) do
      if not own_files.path("@" .. name) then
        add(hits, path_of_name[name] or name, lines)
      end
    end
    return hits
  end, path_of_name
end

-- ---------------------------------------------------------------- reporting

-- The path relative to the working directory; nil if the file is elsewhere, or no longer exists.
local function relative(path)
  local found = posix.realpath(path)
  local here = assert(posix.realpath "."):gsub("/?$", "/", 1)
  if found and found:sub(1, #here) == here then
    return found:sub(#here + 1)
  end
end

---@class lunode.test.file_coverage
---@field path string
---@field lines integer[]  that have code, in ascending order
---@field hits table<integer, integer>
---@field covered integer  lines that have run

---@param records lunode.test.hits[]
---@return lunode.test.file_coverage[]
function M.merge(records)
  local by_name, by_path, files = {}, {}, {}
  for _, hits in ipairs(records) do
    for name, lines in pairs(hits) do
      add(by_name, name, lines)
    end
  end
  for name, lines in pairs(by_name) do
    local path = relative(name)
    if path then
      add(by_path, path, lines)
    end
  end
  for _, path in ipairs(sorted.keys(by_path)) do
    local lines = bytecode.lines(assert(text_file.load(path)))
    local file = { path = path, lines = lines, hits = by_path[path], covered = 0 }
    for _, line in ipairs(file.lines) do
      file.covered = file.covered + (file.hits[line] and 1 or 0)
    end
    files[#files + 1] = file
  end
  return files
end

---@param files lunode.test.file_coverage[]
---@return string
function M.lcov(files)
  local out = {}
  for _, file in ipairs(files) do
    out[#out + 1] = ("TN:\nSF:%s\n"):format(file.path)
    for _, line in ipairs(file.lines) do
      out[#out + 1] = ("DA:%d,%d\n"):format(line, file.hits[line] or 0)
    end
    out[#out + 1] = ("LF:%d\nLH:%d\nend_of_record\n"):format(#file.lines, file.covered)
  end
  return table.concat(out)
end

---@param files lunode.test.file_coverage[]
---@return string[] lines  one per file
function M.summary(files)
  local lines = {}
  for i, file in ipairs(files) do
    local percent = #file.lines > 0 and 100 * file.covered // #file.lines or 100
    lines[i] = ("%4d%%  %5d of %5d lines  %s"):format(percent, file.covered, #file.lines, file.path)
  end
  return lines
end

return M
