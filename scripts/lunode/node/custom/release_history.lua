-- The fingerprints and versions of the releases that have run on a member. They are stored, because a release that no
-- longer starts cannot be compared in any other way.

local fingerprints = require "lunode.node.custom.fingerprint"
local machine_code = require "lunode.node.custom.machine_code"
local migrations = require "lunode.migrations"
local msgpack = require "lunode.msgpack"
local stores = require "lunode.node.release.store"

local M = {}

local NOTE = "fingerprints" -- {{name, fingerprint, version}, …}, the most recent first
local MAX_RELEASES = 32

---@class lunode.node.custom.release_history
---@field is_incomplete boolean  an earlier process has run code without keeping this list
---@field private driver lunode.raft.driver
---@field private list [string, string, integer][]
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.release_history" }

local function decode(note)
  return note and msgpack.decode(note) or {}
end

---@param storage lunode.raft.storage  of a stopped member
---@return table<string, integer> versions  by the name of the release, as far as they are known
function M.read_versions(storage)
  local versions = {}
  for _, item in ipairs(decode(storage:note(NOTE))) do
    versions[item[1]] = item[3] > 0 and item[3] or nil
  end
  return versions
end

---@param driver lunode.raft.driver
---@return lunode.node.custom.release_history
function M.new(driver)
  local note = driver:note(NOTE)
  return setmetatable({
    driver = driver, list = decode(note),
    is_incomplete = not note and machine_code.has_run(driver),
  }, metatable)
end

---To be called when a process has started.
---@param store lunode.node.release_store
function methods:begin(store)
  migrations.run("fingerprints", self, store)
  if not self.driver:note(NOTE) then -- it runs plain files, and its next start must not look like an upgrade
    self.driver:keep_note(NOTE, msgpack.encode(self.list))
  end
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

---Whether a release is known to have replaced an earlier one's `apply`, and no other in between. `entry.version` cannot
---tell two releases of one version apart, so a higher version can stand in only for that `apply`.
---@param earlier lunode.raft.release?  in the log; nil: the plain files
---@param successor string  the name of the later release
---@return boolean
function methods:is_predecessor(earlier, successor)
  local name = stores.name_of(earlier)
  local fingerprint, version = self:find(name)
  local later = self.driver:release_after(earlier and earlier.generation or 0)
  while later and later.name ~= successor do
    local is_same = later.name == name or fingerprints.looks_the_same(fingerprint, (self:find(later.name)))
    if later.has_boundary and not is_same then
      return false
    end
    later = self.driver:release_after(later.generation)
  end
  local voters = self.driver:config().voters
  local is_alone = #voters == 1 and voters[1] == self.driver.id
  return version ~= nil or is_alone -- while a member is absent, entries have an earlier version
end

return M
