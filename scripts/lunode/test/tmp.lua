-- Temporary directories and files that go away when the spec ends. Not for anything outside of them.
--
--   local tmp = require "lunode.test.tmp"
--   local dir = tmp.dir()
--   tmp.write(dir .. "/node.conf", 'data = "here"')
--   local text = tmp.read(dir .. "/out")     -- nil where there is no such file

local cleanup = require "lunode.test.cleanup"
local loop = require "lunode.loop"

local M = {}

local AT_ONCE = 6 -- directories: to start a program takes longer than to make them

---Quotes one word for sh.
---@param word string
---@return string
function M.quote(word)
  return "'" .. tostring(word):gsub("'", [['\'']]) .. "'"
end

-- Those of the test that runs, and those of the file: their paths, and how many of them are in use.
local made = { [true] = { used = 0 }, [false] = { used = 0 } }

local function make(dirs)
  local root, words = os.getenv "TMPDIR", {}
  root = root ~= "" and root or "/tmp"
  for i = 1, AT_ONCE do
    local path = ("%s/lunode-spec.%08x"):format(root, loop.random(0, 0xffffffff))
    dirs[#dirs + 1], words[i] = path, M.quote(path)
  end
  assert(os.execute("mkdir -m 700 -- " .. table.concat(words, " ")), "no directory could be made")
end

local function remove(dirs)
  local words = {}
  for i, path in ipairs(dirs) do
    words[i] = M.quote(path)
  end
  local all = table.concat(words, " ")
  -- A spec may have taken away the right to write.
  os.execute(("rm -rf -- %s 2>/dev/null || { chmod -R u+rwX -- %s; rm -rf -- %s; }"):format(all, all, all))
end

---Creates a temporary directory that is deleted when the test ends.
---@return string path
function M.dir()
  local in_test = cleanup.is_in_test()
  local dirs = made[in_test]
  if #dirs == 0 then
    cleanup.add(function()
      made[in_test] = { used = 0 }
      remove(dirs)
    end)
  end
  if dirs.used == #dirs then
    make(dirs)
  end
  dirs.used = dirs.used + 1
  return dirs[dirs.used]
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
