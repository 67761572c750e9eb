-- Adds the public API of a release to lua.txt, given its version, its binary, a file with the output of its
-- docs/reference.lua, and the ports of its running `lunode kv`:
--
--   lunode run spec/released/make.lua VERSION BINARY REFERENCE PORT [HTTP_PORT]

local api = dofile "spec/released/api.lua"
local sorted = require "lunode.sorted"

local version, bin, path, port, http_port = ...
local reference <close> = assert(io.open(path))
local versions = api.released()
for _, item in ipairs(api.list(bin, reference:read "a", tonumber(port), tonumber(http_port))) do
  versions[item] = versions[item] or version
end
local list <close> = assert(io.open(api.PATH, "w"))
for _, item in ipairs(sorted.keys(versions)) do
  list:write(versions[item], " ", item, "\n")
end
