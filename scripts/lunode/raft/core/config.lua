-- Which servers form a cluster: voters and learners, their quorum, and changes of one server at a time (Ongaro's
-- dissertation, chapter 4). Does not decide when a change may be made: membership.lua does.
--
-- A configuration is a value: it is never changed, others are made from it. It travels as text, in the payload of a log
-- entry and with snapshots, so that a dump of the log can be read. A line a member, sorted by id:
--
--   config  = *line
--   line    = ("voter" / "learner" / "removed") SP id SP (address / "-") [SP disk] LF
--   id      = 1*64(letters, digits, "_", ".", "-"), the first a letter or digit
--   address = 1*255(visible ASCII)
--   disk    = 1*64(letters, digits)
--
-- The disk is the one under which the others know a server. It is there from the founding, or from when the server
-- becomes a voter: whoever comes under its id with another one has forgotten what it has promised.
--
-- Removed servers stay listed, and no server joins under their ids again. One that came back with an empty disk would
-- forget what it has acknowledged and whom it has voted for; on its way through old entries it could even come upon a
-- configuration in which it was a voter, and win with the help of others that lag behind.
--
-- A configuration also names the release of `lunode deploy`, so that every log and snapshot has it. That line has the
-- form of a removed server, which all earlier versions of lunode keep through their own changes:
--
--   "removed lunode.release.1" SP generation ":" name LF
--   "removed lunode.boundary.1" SP generation LF             that deploy takes effect at the entry which first names it
--   "removed lunode.predecessor.1" SP generation ":" name LF    its release accepts the commands of this one

local M = {}

local RELEASE, BOUNDARY, PREDECESSOR = "lunode.release.1", "lunode.boundary.1", "lunode.predecessor.1"
local PLAIN_FILES = { name = "files" } -- what runs until a configuration names a release

---@class lunode.raft.release
---@field generation integer  rises with each deploy
---@field name string
---@field has_boundary boolean?  a custom machine switches at its entry: see node/succession
---@field predecessor string?  the release that it has replaced, if it accepts the commands of that one

---@class lunode.raft.member
---@field id string
---@field voter? boolean  false: a learner (4.2.1), which is sent the log and counts in no quorum
---@field removed? boolean  it was a member once
---@field address? string  for the driver; means nothing here, and neither does
---@field disk? string

---@class lunode.raft.config
---@field members table<string, lunode.raft.member>
---@field removed table<string, lunode.raft.member>
---@field ids string[]  of members, sorted: whatever is done for each is done in this order
---@field voters string[]  sorted
---@field quorum integer  how many of the voters are a majority
---@field release lunode.raft.release?
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.config" }

---@param id any
---@return boolean
function M.is_id(id)
  return type(id) == "string" and #id <= 64 and id:find "^%w[%w_.-]*$" ~= nil
end

---Whether an address stands for all interfaces, as 0.0.0.0:7001 and [::]:7001 do.
---@param address string?
---@return boolean
function M.is_wildcard(address)
  return address ~= nil and address:find "^%[?[0.:]+%]?:%d+$" ~= nil
end

---@param address string  "HOST:PORT"
---@return boolean
function M.is_loopback(address)
  local host = address:match "^%[(.*)%]:%d+$" or address:match "^(.*):%d+$" or ""
  return host == "localhost" or host == "::1" or host:find "^127%." ~= nil
end

local function is_address(address)
  return address == nil or type(address) == "string" and #address <= 255 and address:find "^[!-~]+$" ~= nil
    and address ~= "-"
end

local function is_disk(disk)
  return disk == nil or type(disk) == "string" and #disk <= 64 and disk:find "^%w+$" ~= nil
end

---@param list lunode.raft.member[]
---@return lunode.raft.config?
---@return string? err
function M.new(list)
  local members, removed, ids, voters = {}, {}, {}, {}
  local release, boundary, predecessor
  for _, member in ipairs(list) do
    if not M.is_id(member.id) then
      return nil, ("%q is not an id: use at most 64 letters, digits, _ . and -"):format(tostring(member.id))
    elseif members[member.id] or removed[member.id] then
      return nil, ("%s is listed twice"):format(member.id)
    elseif not is_address(member.address) then
      return nil, ("the address of %s is not visible ASCII of at most 255 bytes"):format(member.id)
    elseif not is_disk(member.disk) then
      return nil, ("the disk id of %s must be at most 64 letters and digits"):format(member.id)
    end
    local generation, name = (member.address or ""):match "^(%d+):(%w+)$"
    if member.removed and member.id == RELEASE and math.tointeger(generation) then
      release = { generation = math.tointeger(generation), name = name }
    elseif member.removed and member.id == BOUNDARY then
      boundary = math.tointeger(member.address)
    elseif member.removed and member.id == PREDECESSOR then
      predecessor = { generation = math.tointeger(generation), name = name }
    elseif member.removed then
      removed[member.id] = { id = member.id, address = member.address, removed = true }
    else
      members[member.id] = {
        id = member.id, address = member.address, voter = member.voter == true, disk = member.disk,
      }
      ids[#ids + 1] = member.id
    end
  end
  if release and release.generation == boundary then -- a stored line may be that of an earlier deploy
    release.has_boundary = true
  end
  if release and predecessor and release.generation == predecessor.generation then -- and so may this one
    release.predecessor = predecessor.name
  end
  table.sort(ids)
  for _, id in ipairs(ids) do
    if members[id].voter then
      voters[#voters + 1] = id
    end
  end
  return setmetatable({
    members = members, removed = removed, ids = ids, voters = voters, quorum = #voters // 2 + 1, release = release,
  }, metatable)
end

local function all(self, release)
  local list = {}
  release = release or self.release
  if release then
    list[1] = { id = RELEASE, removed = true, address = ("%d:%s"):format(release.generation, release.name) }
    list[2] = release.has_boundary and { id = BOUNDARY, removed = true, address = tostring(release.generation) } or nil
  end
  if release and release.predecessor then
    local address = ("%d:%s"):format(release.generation, release.predecessor)
    list[#list + 1] = { id = PREDECESSOR, removed = true, address = address }
  end
  for _, id in ipairs(self.ids) do
    list[#list + 1] = self.members[id]
  end
  for _, member in pairs(self.removed) do -- sorted below, or where it does not matter
    list[#list + 1] = member
  end
  return list
end

---The text of a configuration.
---@return string
function methods:encode()
  local list, lines = all(self), {}
  table.sort(list, function(a, b)
    return a.id < b.id
  end)
  for i, member in ipairs(list) do
    local kind = member.removed and "removed" or member.voter and "voter" or "learner"
    local disk = member.disk and " " .. member.disk or ""
    lines[i] = ("%s %s %s%s\n"):format(kind, member.id, member.address or "-", disk)
  end
  return table.concat(lines)
end

---@param text any
---@return lunode.raft.config?
---@return string? err
function M.decode(text)
  if type(text) ~= "string" then
    return nil, "a configuration must be a string"
  end
  local list, at = {}, 1
  while at <= #text do
    local kind, id, address, disk, rest = text:match("^(%l+) (%S+) (%S+) ?(%w*)\n()", at)
    if kind ~= "voter" and kind ~= "learner" and kind ~= "removed" then
      return nil, ("malformed configuration at byte %d"):format(at)
    end
    list[#list + 1] = {
      id = id, voter = kind == "voter", removed = kind == "removed", address = address ~= "-" and address or nil,
      disk = disk ~= "" and disk or nil,
    }
    at = rest
  end
  return M.new(list)
end

---@param id string
---@return boolean
function methods:is_voter(id)
  local member = self.members[id]
  return member ~= nil and member.voter
end

-- Each makes of the member there is (or nil) the one there will be, or says why not.
local changes = {
  add = function(member, change)
    if member then
      return nil, ("%s is already a member"):format(change.id)
    end
    return { id = change.id, address = change.address, disk = change.disk }
  end,
  promote = function(member, change)
    if not member then
      return nil, ("%s is not a member; add it first"):format(change.id)
    elseif member.voter then
      return nil, ("%s is already a voter"):format(change.id)
    end
    return { id = member.id, voter = true, address = member.address, disk = member.disk or change.disk }
  end,
  demote = function(member, change)
    if not (member and member.voter) then
      return nil, ("%s is not a voter"):format(change.id)
    end
    return { id = member.id, address = member.address, disk = member.disk }
  end,
  readdress = function(member, change)
    return member and { id = member.id, voter = member.voter, address = change.address, disk = member.disk },
      ("%s is not a member"):format(change.id)
  end,
  remove = function(member, change)
    if not member then
      return nil, ("%s is not a member"):format(change.id)
    end
    return { id = member.id, address = member.address, removed = true }
  end,
}

local function predecessor_of(self, change)
  local current = self.release or PLAIN_FILES
  if change.id == current.name then -- a repeated deploy
    return current.predecessor
  elseif change.id == current.predecessor and change.has_boundary then -- a rollback, by deploying the earlier files
    return nil
  end
  return change.takes_earlier and current.name or nil
end

local function with_release(self, change)
  local generation, name = change.generation, change.id
  if math.type(generation) ~= "integer" or not (name and is_disk(name)) then
    return nil, "the release is malformed"
  elseif generation <= (self.release and self.release.generation or 0) then
    return nil, "the log has this deploy already, or a later one"
  end
  return M.new(all(self, {
    generation = generation, name = name, has_boundary = change.has_boundary,
    predecessor = predecessor_of(self, change),
  }))
end

---The configuration after a change of one server, so that any majority of the old and of the new one have a server in
---common (4.1).
---@param change { kind: string, id: string, address?: string, disk?: string, generation?: integer,
---  has_boundary?: boolean, takes_earlier?: boolean }  kind: "add", as a learner; "promote", "demote", "remove"; or
---  "release", whose name is the id
---@return lunode.raft.config?
---@return string? reason
function methods:with(change)
  local make = changes[change.kind]
  if change.kind == "release" then
    return with_release(self, change)
  elseif not make then
    return nil, ("unknown change %s; expected add, promote, demote or remove"):format(tostring(change.kind))
  elseif not M.is_id(change.id) then
    return nil, "the change has no valid server id"
  elseif self.removed[change.id] then
    return nil, ("%s was removed; a server that comes back needs another id"):format(change.id)
  end
  local changed, reason = make(self.members[change.id], change)
  if not changed then
    return nil, reason
  end
  local list = { changed }
  for _, member in ipairs(all(self)) do
    if member.id ~= change.id then
      list[#list + 1] = member
    end
  end
  local config, err = M.new(list)
  if config and #config.voters == 0 then
    return nil, ("%s is the last voter"):format(change.id)
  end
  return config, err
end

return M
