-- Writes the public API of a release to lua.txt, given its binary, a file with the output of its docs/reference.lua,
-- and the ports of its running `lunode kv`:
--
--   lunode run spec/released/make.lua BINARY REFERENCE PORT HTTP_PORT

local api = dofile "spec/released/api.lua"

local bin, path, port, http_port = ...
local reference <close> = assert(io.open(path))
local items = api.list(bin, reference:read "a", tonumber(port), tonumber(http_port))
local list <close> = assert(io.open(api.PATH, "w"))
for i, item in ipairs(items) do
  if item ~= items[i - 1] then
    list:write(item, "\n")
  end
end
