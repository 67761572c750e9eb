-- Writes the section with lunode's own files, in the format of bindings/embedded.h. An unchanged output keeps its time,
-- so that the build does not replace the binary.
--   lunode run share/dev/embed.lua OUTPUT

local fs = require "lunode.util.fs"
local own_files = require "lunode.util.own_files"

local ROOT = assert(own_files.ROOT)
local EXTENSIONS = { lua = true, luac = true, md = true, html = true, css = true, js = true }

local function read(path)
  local file <close> = assert(io.open(path, "rb"))
  return assert(file:read "a")
end

local output = assert(arg[1], "usage: embed.lua OUTPUT")

local paths = {}
for _, name in ipairs { "lunode", "lunode_build.lua", "lunode_bytecode", "lunode_reference" } do
  for _, path in ipairs(assert(fs.files_under(ROOT .. name, math.maxinteger))) do
    -- An editor's lock file may be a dangling link.
    if EXTENSIONS[path:match "%.(%w+)$"] and fs.kind(path) == "file" then
      paths[#paths + 1] = path
    end
  end
end
table.sort(paths)

local index, contents, offset = {}, {}, 0
for i, path in ipairs(paths) do
  contents[i] = read(path)
  index[i] = string.pack("c88I4I4", path:sub(#ROOT + 1) .. "\0", offset, #contents[i])
  offset = offset + #contents[i]
end

local section = string.pack("I4", #index) .. table.concat(index) .. table.concat(contents)
if not fs.kind(output) or read(output) ~= section then
  local file = assert(io.open(output, "wb"))
  assert(file:write(section))
  assert(file:close())
end
