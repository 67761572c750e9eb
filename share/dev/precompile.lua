-- Updates the bytecode of lunode's modules in the build tree of the binary that runs it: see lunode.util.precompiled.
--   lunode run share/dev/precompile.lua

local fs = require "lunode.util.fs"
local precompiled = require "lunode.util.precompiled"
local text_file = require "lunode.util.text_file"

local cli = assert(package.searchpath("lunode.cli", package.path))
local sources = assert(cli:match "^(.*)/")
local directory = assert(assert(precompiled.path_of(cli)):match "^(.*)/")

local function update(path, bytecode_path)
  local text = assert(text_file.read_raw(path))
  if precompiled.load(path, text) then
    return
  end
  local contents, err = precompiled.compile(text)
  if not contents then
    error(path .. tostring(err), 0)
  end
  local file = assert(io.open(bytecode_path, "wb"))
  assert(file:write(contents))
  assert(file:close())
end

assert(fs.make_directory(directory))

local has_source = {}
for _, path in ipairs(assert(fs.files_under(sources, math.maxinteger))) do
  local bytecode_path = precompiled.path_of(path)
  if bytecode_path and fs.kind(path) == "file" then -- an editor's lock file may be a dangling link
    update(path, bytecode_path)
    has_source[bytecode_path] = true
  end
end

for _, name in ipairs(assert(fs.names(directory))) do
  local path = directory .. "/" .. name
  if not has_source[path] then
    assert(os.remove(path))
  end
end
