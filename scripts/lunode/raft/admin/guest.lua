-- Asks a cluster one question before the own member is open. A guest proves the secret like a member, but need not know
-- the cluster's name, and leaves no trace there.

local auth = require "lunode.raft.links.auth"
local configs = require "lunode.raft.core.config"
local loop = require "lunode.loop"
local metadata = require "lunode.raft.storage.metadata"
local msgpack = require "lunode.msgpack"
local names = require "lunode.raft.links.names"
local probe = require "lunode.raft.links.probe"
local sorted = require "lunode.sorted"
local transport = require "lunode.raft.links.transport"

local M = {}

local ANY_FORMAT = 255

---@class lunode.raft.guest_options
---@field dir string  of the member, which need not exist
---@field id string
---@field addresses string[]  beside those of the members that the directory has recorded
---@field secret? string
---@field secret_optional? boolean
---@field tls? lunode.raft.tls_options
---@field timeout number  seconds for each step
---@field question any[]
---@field max_answer integer  bytes
---@field is_final? fun(answer: any[]): any  if not, the other members' answers are awaited (default: the first is)

local function read_row(dir, row)
  local bytes = metadata.copied_row(dir, row)
  return bytes and msgpack.decode(bytes) or {}
end

---The members that a directory has recorded, some of them twice. The directory need not be open.
---@param dir string
---@return table[]  as in a configuration
function M.recorded_members(dir)
  local members = {}
  for _, row in ipairs { "snapshot", "checkpoint" } do
    local config = configs.decode(read_row(dir, row).config) or { ids = {}, members = {} }
    for _, id in ipairs(config.ids) do
      members[#members + 1] = config.members[id]
    end
  end
  return members
end

-- The set of numeric addresses, because a name may stand for several servers.
local function expand(addresses, timeout)
  local expanded, pending = {}, #addresses
  for _, address in ipairs(addresses) do
    names.resolve(address, timeout, function(found)
      for _, one in ipairs(found or {}) do
        expanded[one] = true
      end
      pending = pending - 1
    end)
  end
  while pending > 0 do
    loop.step(timeout)
  end
  return expanded
end

-- The addresses of the other members, and the cluster's number, as far as the directory has them.
local function recall(options)
  local recorded = M.recorded_members(options.dir) -- then a name server that is down must not delay the restart
  local addresses = expand(options.addresses, recorded[1] and options.timeout or names.TIMEOUT)
  for _, member in ipairs(recorded) do
    if member.id ~= options.id and member.address then
      addresses[member.address] = true
    end
  end
  return sorted.keys(addresses), read_row(options.dir, "identity").group or ""
end

---Runs the loop until the first member has answered, or all have failed to. REQUIRES: the loop is not running.
---@param options lunode.raft.guest_options
---@return any[]? answer
function M.ask(options)
  local addresses, group = recall(options)
  local links = { options = options, visits = {} } ---@type any  the part of a transport that a visit uses
  local secrets = require("lunode.raft.links.secrets").new(options.secret, options.secret_optional)
  function links.credentials()
    return {
      cluster = auth.GUEST, group = group, id = options.id, disk = "", address = "", secrets = secrets,
      newest = transport.NEWEST, oldest = transport.OLDEST, format = ANY_FORMAT,
    }
  end
  local answer
  local function on_visited(verdict, frame)
    if verdict ~= "answered" or type(frame) ~= "table" or links.closed then
      return
    end
    answer = frame
    if not options.is_final or options.is_final(frame) then
      links.closed = true
      for conn in pairs(links.visits) do -- each closes later, in the loop's order
        conn:abort()
      end
    end
  end
  for _, address in ipairs(addresses) do
    pcall(probe.visit, links, { -- it raises for a bad certificate file, which the member reports when it opens
      address = address, timeout = options.timeout, to = "", peer = address, question = options.question,
      max_answer = options.max_answer,
    }, on_visited)
  end
  while next(links.visits) do
    loop.step(options.timeout)
  end
  return answer
end

return M
