-- The fingerprints and versions of the releases that have run on a member. They are stored, because a release that no
-- longer starts cannot be compared in any other way.

local machine_code = require "lunode.node.custom.machine_code"
local msgpack = require "lunode.msgpack"

local M = {}

local NOTE = "fingerprints" -- {{name, fingerprint, version}, …}, the most recent first
local MAX_RELEASES = 32

---@class lunode.node.custom.release_history
---@field is_incomplete boolean  code has run before this process without leaving a record, as under lunode 0.10.0
---@field private driver lunode.raft.driver
---@field private list [string, string, integer][]
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.release_history" }

---@param driver lunode.raft.driver
---@return lunode.node.custom.release_history
function M.new(driver)
  local note = driver:note(NOTE)
  return setmetatable({
    driver = driver, list = note and msgpack.decode(note) or {},
    is_incomplete = not note and machine_code.has_run(driver),
  }, metatable)
end

---@param name string  of a release that has started
---@param fingerprint string
---@param version integer
function methods:add(name, fingerprint, version)
  local list = { { name, fingerprint, version } }
  for _, item in ipairs(self.list) do
    if item[1] ~= name and #list < MAX_RELEASES then
      list[#list + 1] = item
    end
  end
  self.list = list
  self.driver:keep_note(NOTE, msgpack.encode(list))
end

---@param name string?
---@return string? fingerprint, integer? version
function methods:find(name)
  for _, item in ipairs(self.list) do
    if item[1] == name then
      return item[2], item[3]
    end
  end
  return nil
end

return M
