-- The stopped members in spec/formats/edition-0.tar.gz, which 0.11.0 has written. It is the last version whose code
-- has no edition. A sample is a folder KIND/NAME, with the script map.lua and the data directory n1.
--
-- The members of a sample could not find each other at new addresses, so a cluster has only one. Others can join it.

local collections = require "lunode.util.collections"
local data = require "spec.support.data"
local kinds = require "spec.guarantees.kinds"
local real = require "spec.guarantees.real"

local M = {}

M.ARCHIVE = "spec/formats/edition-0.tar.gz"
M.VALUE = "from before the upgrade" -- of the key "first"

local function find_kind(name)
  for _, kind in ipairs(kinds) do
    if kind.name == name then
      return kind
    end
  end
  error("there is no kind named " .. name)
end

---Returns a cluster of one member, which has no files yet.
---@param kind_name string  in spec/guarantees/kinds.lua
function M.new(kind_name)
  local kind = find_kind(kind_name)
  local cluster = real.new(collections.merge(collections.merge({}, kind), { size = 1 }))
  cluster.words = kind.family == "kv" and { "--load", "map.lua" } or {}
  if kind.size > 1 then
    cluster.init = "n1=127.0.0.1:1" -- `open` replaces this address
    table.insert(cluster.words, "--cluster-secret=" .. ("s"):rep(32))
  end
  return cluster
end

---@param sample string  KIND/NAME
---@param dir string  gets the contents of its folder
function M.extract(sample, dir)
  data.sh("tar -xzf %s -C %s --no-same-owner --strip-components 2 %s", M.ARCHIVE, dir, sample)
end

---Returns the cluster of a sample, which is not started.
---@param sample string  KIND/NAME
function M.open(sample)
  local cluster = M.new(sample:match "^[^/]*")
  M.extract(sample, cluster.dir)
  cluster.history:add("first", M.VALUE)
  if cluster.init then
    cluster[1].words = { "--cluster-address", cluster[1].bus }
  end
  return cluster
end

return M
