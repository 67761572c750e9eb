-- How a cluster is founded: all its founders have to know of each other's disks, and know that all of them know, before
-- the first of them may vote. Part of driver.lua; a server that waits to be added founds nothing.
--
--   {"founding", disks, done}     disks: id → disk, of the founders met so far, durably; done: all know all
--
-- Each sends it to the others when it has something new, and answers with its own. Once every founder has said that it
-- knows the same disks, the configuration carries them from the beginning on, and whoever is founded vouches for it to
-- those that are not yet.
--
-- So a server that has lost its disk is known by every other founder as one that has, also where a majority has lost
-- theirs: without this they could found the same cluster once more among themselves, and what it had acknowledged would
-- be forgotten. The price: all founders have to be up at once, once.

local configs = require "lunode.raft.core.config"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local storage = require "lunode.raft.storage"

local M = {}

---@class lunode.raft.founding
---@field driver lunode.raft.driver
---@field private founders lunode.raft.config
---@field private disks table<string, string>  what is known durably
---@field private agreed table<string, true>  those that know the same
---@field private ending boolean
---@field private timer lunode.timer
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.founding" }

---Those of whom it is not known yet that they know all.
---@return string[]
function methods:missing()
  local list = {}
  for _, id in ipairs(self.founders.ids) do
    if not self.agreed[id] then
      list[#list + 1] = id
    end
  end
  return list
end

local function has_all(self)
  for _, id in ipairs(self.founders.ids) do
    if not self.disks[id] then
      return false
    end
  end
  return true
end

-- The founders with their disks.
local function config_of(self)
  local list = {}
  for i, id in ipairs(self.founders.ids) do
    list[i] = { id = id, address = self.founders.members[id].address, voter = true, disk = self.disks[id] }
  end
  return assert(configs.new(list)):encode()
end

---@param driver lunode.raft.driver
---@return lunode.raft.founding
function M.start(driver)
  local self = setmetatable({
    driver = driver, founders = configs.decode(driver.applied_config), disks = {}, agreed = {}, ending = false,
    timer = nil, told = nil,
  }, metatable)
  for _, id in ipairs(self.founders.ids) do
    self.disks[id] = id == driver.id and driver.storage.disk or driver.storage:disk_of(id)
  end
  self.timer = loop.timer(driver.patience, function()
    local missing = self:missing()
    local text = table.concat(missing, ", ")
    for _, id in ipairs(missing) do -- a frame is lost if the other side's connection is not ready
      if id ~= driver.id then
        M.say_to(driver, id)
      end
    end
    if text ~= self.told then
      self.told = text
      logger.warn("raft: the cluster is not bootstrapped yet: waiting for %s; "
        .. "all initial members must be running together for the first start",
        text)
    end
  end, driver.patience)
  return self
end

function methods:close()
  self.timer:close()
end

---Puts the rows of a member into its store that has founded its cluster alone, with a state that is there already. The
---cluster's number is drawn: a state that is brought back must not meet members of the cluster that it had before.
---@param rows lunode.store_handle
---@param o table  `cluster`, `id`, `address` and `time`; `index`: the last entry in the state; `data`: its directory,
---  or else `name` and `chunks` of its snapshot
function M.found_alone(rows, o)
  local function number()
    return ("%016x"):format(loop.random(math.mininteger, math.maxinteger))
  end
  local disk = number()
  local function config(known)
    return assert(configs.new { { id = o.id, address = o.address, voter = true, disk = known } }):encode()
  end
  rows:put("identity", msgpack.encode {
    version = storage.VERSION, cluster = o.cluster, group = number(), id = o.id, disk = disk, founders = config(nil),
  })
  rows:put("founded", msgpack.encode(msgpack.map { [o.id] = disk }))
  rows:put("snapshot", msgpack.encode {
    name = o.name or "", index = o.index, term = 0, config = config(disk), time = o.time,
    chunks = o.chunks or 0, data = o.data,
  })
end

-- ---------------------------------------------------------------- what is said

-- What a driver knows of its founding, as it is said.
local function frame_of(driver)
  local self = driver.founding
  if self then
    return { "founding", msgpack.map(self.disks), false }
  end
  return { "founding", msgpack.map(driver.storage.founded), true }
end

---@param driver lunode.raft.driver
---@param id string
function M.say_to(driver, id)
  if driver.storage.founded or driver.founding then
    driver.transport:send(id, frame_of(driver))
  end
end

local function say_to_all(driver, founders)
  for _, id in ipairs(founders.ids) do
    if driver.transport:is_ready(id) then
      M.say_to(driver, id)
    end
  end
end

-- Every founder knows what this one knows: that is how the cluster begins.
local function finish(self)
  local driver = self.driver
  self.ending = true
  driver.storage:keep_founding(self.disks, config_of(self), driver:when_durable(function()
    self:close()
    driver.founding = nil
    driver:begin()
    if not driver.closed then
      say_to_all(driver, self.founders)
    end
  end))
end

---Ends the bootstrap if there is nobody to wait for.
function methods:conclude()
  if has_all(self) then
    self.agreed[self.driver.id] = true
  end
  if not self.ending and #self:missing() == 0 then
    finish(self)
  end
end

---The disk of a founder is known durably.
---@param id string
---@param disk string
function methods:learn(id, disk)
  if self.founders.members[id] and not self.disks[id] and not self.ending then
    self.disks[id] = disk
    self:conclude()
    say_to_all(self.driver, self.founders)
  end
end

local function is_known(self, disks)
  if type(disks) ~= "table" then
    return false
  end
  for _, id in ipairs(self.founders.ids) do
    if type(disks[id]) ~= "string" or self.disks[id] and self.disks[id] ~= disks[id] then
      return false
    end
  end
  return true
end

---A founder has said what it knows.
---@param driver lunode.raft.driver
---@param from string
---@param frame any[]
---@param reply? fun(frame: any[])  nil: it was an answer itself
function M.hear(driver, from, frame, reply)
  local self, disks, done = driver.founding, frame[2], frame[3]
  if self and not self.ending and self.founders.members[from] then
    if done == true and is_known(self, disks) then
      for _, id in ipairs(self.founders.ids) do
        self.disks[id], self.agreed[id] = disks[id], true
      end
    elseif has_all(self) and is_known(self, disks) then
      self.agreed[from] = true
    end
    self:conclude()
  end
  if reply and (driver.founding or driver.storage.founded) then
    reply(frame_of(driver))
  end
end

return M
