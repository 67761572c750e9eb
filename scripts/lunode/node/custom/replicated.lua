-- `self:replicate`: the script's state machine as a cluster member, with the options, the administration and the
-- handover of the other kinds of node (node/member, raft/admin).

local call = require("lunode.raft.driver.requests").call
local collections = require "lunode.collections"
local iterate = require("lunode.raft.storage.pieces").iterate
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local machine_backup = require "lunode.node.custom.machine_backup"
local membership = require "lunode.node.custom.membership"
local places = require "lunode.node.member"
local ports = require "lunode.node.custom.ports"
local store_format = require "lunode.node.custom.store_format"
local suggest = require "lunode.options.suggest"

local M = {}

local ELECTION_TIMEOUT = 1 -- seconds; members of 0.3.0 have no option for it, and all members need the same

---@class lunode.node.custom.replicated
---@field driver lunode.raft.driver
---@field callbacks lunode.node.machine  of the code that runs
---@field admin lunode.raft.admin
---@field private timer lunode.timer
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.replicated" }

-- Learners are listed too, so that the script can reach them while they catch up.
local function follow_config(member, driver)
  local seen
  return loop.timer(driver:heartbeat(), function()
    local config = driver:config()
    if config ~= seen and config.ids[1] then
      local list = {}
      for _, id in ipairs(config.ids) do
        list[id] = config.members[id].address
      end
      seen = config
      membership.show(member, list)
      membership.commit(member)
    end
  end, driver:heartbeat())
end

local function is_function(value)
  return type(value) == "function"
end

local function integer(min, max)
  return function(value)
    return type(value) == "number" and value % 1 == 0 and value >= min and value <= (max or math.maxinteger)
  end
end

local SIZES, ENGINES = { cache = true, limit = true, overlay = true }, { leveldb = true, rocksdb = true }

local function is_store_options(given)
  if type(given) ~= "table" or getmetatable(given) then
    return false
  end
  for name, value in pairs(given) do -- in any order
    if not (SIZES[name] and integer(1)(value) or name == "engine" and ENGINES[value]) then
      return false
    end
  end
  return true
end

local MACHINE = { apply = true, attach = true, forward = true, restore = true, snapshot = true }
local OPTIONS = {
  on_role = is_function, on_room = is_function, on_link = is_function, on_told = is_function, on_answer = is_function,
  on_failure = is_function, format = integer(1, 255), oldest_format = integer(1, 255), snapshot_bytes = integer(1),
  log_keep = integer(0), segment_size = integer(4096, 1 << 30), store = is_store_options,
}
local OF_NODE = " address cluster dir election_timeout heartbeat id join listen members secret self_repair tls "

-- Earlier releases ignored all other fields, and scripts keep their own data there. So a field that is not a valid
-- option is only reported.
local function driver_options(machine)
  local options = { machine = {} } ---@type table<string, any>
  for _, name in ipairs(suggest.names(machine)) do
    local value = machine[name]
    if MACHINE[name] then
      options.machine[name] = value
    elseif OPTIONS[name] and OPTIONS[name](value) then
      options[name] = type(value) == "table" and collections.merge({}, value) or math.tointeger(value) or value
    else
      logger.warn("replicate ignores '%s': %s", name, OPTIONS[name] and "the value is not valid for this option"
        or OF_NODE:find(" " .. name .. " ", 1, true) and "the node's own options set it (see --help)"
        or "it is not an option" .. suggest.hint(name, suggest.names(collections.merge({ forward = true }, OPTIONS))))
    end
  end
  return options
end

---@param member lunode.node.custom.member
---@param machine lunode.node.machine
---@return lunode.node.custom.replicated? replicated
---@return string? err
function M.open(member, machine)
  local options, self = member.options, setmetatable({ callbacks = machine }, metatable)
  if not options.cluster then
    return nil, "self:replicate needs a cluster; use `lunode up`, or give --id, --cluster-listen and --cluster-init"
  elseif type(machine.forward or false) ~= "boolean" then
    return nil, "forward must be true or false"
  end
  local given = collections.merge({ election_timeout = ELECTION_TIMEOUT }, options.cluster)
  local fault = machine_backup.adopt(member.storage, {
    dir = options.dir .. "/raft", cluster = member.name, id = options.id, init = given.init,
    is_store = machine.attach ~= nil,
  })
  if fault then
    return nil, fault
  end
  local own = driver_options(ports.forward(self))
  local on_failure = own.on_failure
  local driver, err = places.open(given, collections.merge(own, {
    id = options.id, cluster = member.name, dir = options.dir .. "/raft", listen = given.listen,
    on_failure = function(...)
      call(on_failure, ...)
      options.on_failure((...))
    end,
  }))
  if not driver then
    return nil, err
  end
  self.driver, self.admin = driver, driver:get_admin()
  driver:start_forwarding(places.patience(given), machine.forward)
  self.timer = follow_config(member, driver)
  return self
end

---Takes a snapshot of the running machine, because its state may be in variables that a reload replaces.
---@return string[]? pieces  nil for a machine whose state is a store
function methods:save()
  if self.callbacks.attach then
    return nil
  end
  local ok, pieces = pcall(function() return self.driver:read_snapshot() end)
  if not ok then
    logger.warn("the new state machine has only what is in self.state, because snapshot fails: %s", tostring(pieces))
  end
  return ok and pieces or nil
end

---Gives a machine the current state, as the driver does at startup. Raises the machine's errors.
---@param machine lunode.raft.machine
---@param pieces string[]?  from `save`
function methods:load(machine, pieces)
  if machine.attach then
    local ok, err = machine.attach(self.driver.store)
    return ok or error("attach has refused the store: " .. tostring(err), 0)
  elseif pieces then
    machine.restore(iterate(pieces))
  end
end

---Takes a snapshot of the state machine and of the member's own store at the same moment, for a backup.
---@param own lunode.store_handle
---@param fn lunode.node.copies.on_snapshot
function methods:capture(own, fn)
  local driver, index = self.driver, self.driver:status().applied
  if driver:is_within_entry() then
    return fn(nil, "the state machine is in the middle of an entry; try again", "EINVAL")
  end
  local rows, err, code = store_format.snapshot(own, true)
  if not rows then
    return fn(nil, err, code)
  end
  local function finish(state, pieces, failure, cause)
    if failure then
      rows:close()
      return fn(nil, failure, cause)
    end
    fn(machine_backup.combine(rows, state, pieces, index))
  end
  local function on_pieces(pieces, failure)
    finish(nil, pieces, failure and "snapshot failed: " .. failure)
  end
  if self.callbacks.attach then
    local state, failure, cause = driver.store:snapshot()
    finish(state, nil, failure, cause)
  elseif not driver:collect_snapshot(on_pieces) then
    finish(nil, nil, "another snapshot is being read", "EINPROGRESS")
  end
end

function methods:close()
  self.timer:close()
  self.driver:close()
end

return M
