-- Temporary directories and files that go away when the spec ends. Not for anything outside of them.
--
--   local tmp = require "lunode.test.tmp"
--   local dir = tmp.dir()
--   tmp.write(dir .. "/node.conf", 'data = "here"')
--   local text = tmp.read(dir .. "/out")     -- nil where there is no such file

local cleanup = require "lunode.test.cleanup"
local files = require "lunode.command.files"
local fs = require "lunode.util.fs"
local posix = require "lunode.posix"

local M = {}

M.quote = files.quote

-- The directories of the running test, and those of the file. Each list is removed as a whole, after all cleanup
-- functions that were added since its first directory.
local made = { [true] = {}, [false] = {} }

---Creates a temporary directory that is deleted when the test ends.
---@return string path
function M.dir()
  local dirs = made[cleanup.is_in_test()]
  if #dirs == 0 then
    cleanup.add(function()
      while #dirs > 0 do
        posix.remove_tree(table.remove(dirs))
      end
    end)
  end
  dirs[#dirs + 1] = assert(fs.temporary_directory "lunode-spec.")
  return dirs[#dirs]
end

---@return string[]  the directories that were made outside of tests
function M.of_file()
  return { table.unpack(made[false]) }
end

---@param path string
---@param from? integer   how many bytes to skip
---@param most? integer  how many bytes to read
---@return string? text  nil where there is no such file
function M.read(path, from, most)
  local file = io.open(path, "rb")
  if not file then
    return nil
  end
  if from then
    file:seek("set", from)
  end
  local text = file:read(most or "a") or ""
  file:close()
  return text
end

---@param path string
---@param text string
---@return string path
function M.write(path, text)
  local file, why = io.open(path, "wb")
  if not file then
    error(why, 2)
  end
  local written, err = file:write(text)
  local closed, err_at_close = file:close()
  if not (written and closed) then
    error(("%s: %s"):format(path, err or err_at_close), 2)
  end
  return path
end

return M
