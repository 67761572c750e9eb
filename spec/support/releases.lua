-- Earlier releases, from the history of this checkout.

local data = require "spec.support.data"
local process = require "lunode.test.process"

local M = {}

-- Writes the release's files into a directory. Returns false if the checkout has no such commit.
function M.extract(release, dir)
  if process.run { "git", "cat-file", "-e", release .. "^{commit}" } ~= 0 then
    return false
  end
  data.sh("mkdir -p %s && git archive %s | tar -x -C %s", dir, release, dir)
  return true
end

-- Returns the release's binary, which is built once and kept under build/; or nil as `extract` does.
function M.build(release)
  local dir = "build/" .. release
  local bin = dir .. "/build/bin/lunode"
  if data.exists(bin) then
    return bin
  elseif not M.extract(release, dir) then
    return nil
  end
  data.sh("cmake -S %s -B %s -G Ninja -DBUILD_TESTING=OFF && ninja -C %s lunode", dir, dir .. "/build", dir .. "/build")
  return bin
end

return M
