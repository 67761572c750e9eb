-- Commands over several groups, for clients that know none: one for several keys is split by the groups that have them,
-- one about all keys goes to all groups, and their replies become one. Which commands these are, and how replies become
-- one, is what Redis tells its clients in COMMAND's tips. Each group does its part as a whole, all of them do not.
local all_keys = require "lunode.kv.groups.all_keys"
local command = require "lunode.kv.command"
local conditional = require "lunode.kv.commands.conditional"
local errands = require "lunode.kv.groups.errands"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local slot = require "lunode.slot"

local M = {}

-- ---------------------------------------------------------------- replies become one

---The elements of an array, as they are.
---@param bytes string
---@return string[]
local function elements(bytes)
  local list, at = {}, bytes:find("\n", 1, true) + 1
  while at <= #bytes do
    list[#list + 1], at = resp.split(bytes, at)
  end
  return list
end

M.elements = elements

local function array(list)
  return ("*%d\r\n%s"):format(#list, table.concat(list))
end

local combine = {}

function combine.all_succeeded(replies)
  return replies[1]
end

function combine.agg_sum(replies)
  local sum = 0
  for _, bytes in ipairs(replies) do
    sum = sum + math.tointeger(bytes:match "^:(%-?%d+)")
  end
  return (":%d\r\n"):format(sum)
end

function combine.agg_logical_and(replies)
  local all = elements(replies[1])
  for i = 2, #replies do
    for k, one in ipairs(elements(replies[i])) do
      all[k] = one == ":0\r\n" and one or all[k]
    end
  end
  return array(all)
end

-- KEYS
function combine.joined(replies)
  local all = {}
  for _, bytes in ipairs(replies) do
    local list = elements(bytes)
    table.move(list, 1, #list, #all + 1, all)
  end
  return array(all)
end

-- MGET: each value to its key's place.
function combine.in_order(replies, parts)
  local all = {}
  for i, bytes in ipairs(replies) do
    for k, value in ipairs(elements(bytes)) do
      all[parts[i].places[k]] = value
    end
  end
  return array(all)
end

-- RANDOMKEY: the replies are each group's key and its number of keys, by which the key is weighted.
function combine.weighted(replies)
  local chosen, total = replies[1], 0
  for i = 1, #replies, 2 do
    local count = replies[i]:find "^%$%d" and math.max(resp.decode(replies[i + 1]), 1) or 0
    total = total + count
    chosen = count > 0 and loop.random(1, total) <= count and replies[i] or chosen
  end
  return chosen
end

-- ---------------------------------------------------------------- ways to split

---@class lunode.kv.way
---@field combine fun(replies: string[], parts: table[]): string
---@field step integer  words for each key
---@field is_by_keys boolean?  its parts have keys each
---@field needs_absence boolean?  it writes only if none of its keys exists
---@field is_by_group boolean?  each group runs all of it
---@field of_all_keys boolean?  … and each slot has to count once: kv.groups.all_keys
---@field of_all_clients boolean?  also of those that know the groups
---@field is_here fun(self, groups: lunode.kv.groups, args: string[]): boolean  this node's group does all of it
---@field group fun(self, groups: lunode.kv.groups, args: string[]): string?  the one that does all of it; "": nobody
---@field split fun(self, groups: lunode.kv.groups, args: string[]): table[]  parts: {group, entry, args, places,
---  slots}

local by_keys = { is_by_keys = true }
by_keys.__index = by_keys

function by_keys:is_here(groups, args)
  local served = groups.ownership.served
  for i = 1, #args, self.step do
    if not served[slot.of(args[i])] then
      return false
    end
  end
  return true
end

function by_keys:group(groups, args)
  local name = groups:route(slot.of(args[1])) or ""
  for i = 1 + self.step, #args, self.step do
    if (groups:route(slot.of(args[i])) or "") ~= name then
      return nil
    end
  end
  return name
end

function by_keys:split(groups, args)
  local parts, by_name, step = {}, {}, self.step
  for i = 1, #args, step do
    local at = slot.of(args[i])
    local name = groups:route(at) or ""
    local part = by_name[name]
    if not part then
      part = { group = nil, args = {}, places = {}, slots = {} } -- its group is looked up again after a refusal
      by_name[name], parts[#parts + 1] = part, part
    end
    table.move(args, i, i + step - 1, #part.args + 1, part.args)
    part.places[#part.places + 1], part.slots[#part.slots + 1] = (i - 1) // step + 1, at
  end
  return parts
end

local function never_here()
  return false
end

local function no_group() end

local by_group = { is_by_group = true, step = 1, is_here = never_here, group = no_group }
by_group.__index = by_group

function by_group:split(groups, args)
  local parts = {}
  for i, name in ipairs(groups.needed) do
    parts[i] = { group = name, args = args }
  end
  return parts
end

local random_key = setmetatable({ combine = combine.weighted }, by_group)

function random_key.split(_, groups, args)
  local parts = {}
  for i, name in ipairs(groups.needed) do
    parts[2 * i - 1] = { group = name, args = args }
    parts[2 * i] = { group = name, args = args, entry = command.built_in(command.find_registered "dbsize") }
  end
  return parts
end

local scan = { step = 1, is_here = never_here, group = no_group, combine = combine.all_succeeded }

function scan.split(_, _, args)
  local entry, own = all_keys.scan(args)
  return { { entry = entry, args = own } }
end

-- ---------------------------------------------------------------- which way

local OWN = {
  scan = scan,
  randomkey = random_key,
  publish = setmetatable({ combine = combine.agg_sum, of_all_clients = true }, by_group),
  acl = setmetatable({ combine = combine.all_succeeded }, by_group),
}

local OF_ALL_KEYS = { dbsize = true, keys = true, flushall = true, flushdb = true }

local function new_way(entry)
  if OWN[entry.name] or not (entry.write or entry.reads) then
    return OWN[entry.name] or false
  end
  local request, response
  for _, tip in ipairs(entry.options.tips or {}) do
    request, response = tip:match "^request_policy:(.*)" or request, tip:match "^response_policy:(.*)" or response
  end
  if request == "multi_shard" and response ~= "agg_min" then
    return setmetatable({ step = entry.options.keys[3], combine = combine[response or "in_order"] }, by_keys)
  elseif request == "all_shards" or request == "all_nodes" then
    local way = combine[response or "joined"]
    return way and setmetatable({ combine = way, of_all_keys = OF_ALL_KEYS[entry.name] }, by_group) or false
  end
  return false
end

local MSETNX = setmetatable({ step = 2, combine = combine.all_succeeded, needs_absence = true }, by_keys)

-- MSETEX has its pairs between their number and the options, which each part needs too.
local MSETEX = { is_by_keys = true, step = 1, combine = combine.all_succeeded }
local MSETEX_NX = setmetatable({ needs_absence = true }, { __index = MSETEX })

local function pairs_of(args)
  return table.move(args, 2, 1 + 2 * math.tointeger(args[1]), 1, {})
end

function MSETEX.is_here(_, groups, args)
  return MSETNX:is_here(groups, pairs_of(args))
end

function MSETEX.group(_, groups, args)
  return MSETNX:group(groups, pairs_of(args))
end

function MSETEX.split(_, groups, args)
  local all = pairs_of(args)
  local parts = MSETNX:split(groups, all)
  for _, part in ipairs(parts) do
    table.insert(part.args, 1, tostring(#part.places))
    table.move(args, #all + 2, #args, #part.args + 1, part.args)
  end
  return parts
end

---The keys of WATCH, without what is before them.
M.WATCH = setmetatable({ step = 1, combine = combine.all_succeeded }, by_keys)

local ways = setmetatable({}, { __mode = "k" })

---How a command is spread over several groups; false: it is not.
---@param entry lunode.kv.entry
---@param args string[]
---@param is_atomic? boolean  all groups do their parts or none does, so a condition can span them
---@return lunode.kv.way|false
function M.way_of(entry, args, is_atomic)
  if entry.name == "msetnx" and is_atomic then
    return MSETNX
  elseif entry.name == "msetex" and not entry.custom then
    local ok, _, condition = pcall(conditional.parse_msetex, args)
    return ok and (not condition and MSETEX or condition == "NX" and is_atomic and MSETEX_NX) or false
  end
  local way = ways[entry]
  if way == nil then
    way = new_way(entry)
    ways[entry] = way
  end
  return way
end

-- ---------------------------------------------------------------- under way

---@class lunode.kv.whole
---@field private left integer
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.whole" }

---A part has its reply.
---@param place integer
---@param bytes string
function methods:add(place, bytes)
  self.replies[place], self.left = bytes, self.left - 1
  if self.left > 0 then
    return
  end
  local failure = errands.failure(self.call.entry, self.replies, self.is_offered)
  self.router:finish(self.call, failure or self.way.combine(self.replies, self.parts))
end

---Sends a command's parts.
---@param router lunode.kv.router
---@param way lunode.kv.way
---@param call lunode.kv.group_call
function M.begin(router, way, call)
  local parts = way:split(router.groups, call.args)
  local is_offered = way.is_by_group and call.entry.write and router.groups.spare[1] ~= nil
  local whole = setmetatable({
    router = router, way = way, call = call, parts = parts, replies = {}, left = #parts, is_offered = is_offered,
  }, metatable)
  for i, part in ipairs(parts) do
    router:send {
      session = call.session, order = call.order, number = call.number, protocol = call.protocol,
      entry = part.entry or call.entry, args = part.args, group = part.group, whole = whole, place = i,
      deadline = call.deadline,
    }
  end
  if is_offered then
    for _, name in ipairs(router.groups.spare) do -- they may have subscribers, or slots by a newer map
      errands.offer(router, name, call.entry, call.args)
    end
  end
end

return M
