-- MEMORY: what a key takes, and what the node does, as far as it can be told: values lie in the store, on disk and in
-- its caches, so a key's figure is the size of its rows.
local command = require "lunode.kv.command"
local errors = require "lunode.kv.errors"
local help = require "lunode.kv.commands.help"
local keys = require "lunode.kv.keys"
local list = require "lunode.kv.data.list"
local loop = require "lunode.loop"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"

local M = {}

local LENGTH_BYTES = 1 -- in front of a list's element
local DEADLINE_BYTES = 64 -- of the two rows of a field's deadline, about
local SAMPLES = 5 -- elements looked at, as in Redis; 0: all

local TIPS = { "nondeterministic_output", "request_policy:all_shards", "response_policy:special" }

command.command("MEMORY", {
  arity = -2, group = "server", since = "4.0.0", complexity = "Depends on subcommand.",
  summary = "A container for memory diagnostics commands",
})

-- The size of `count` elements, from the mean of the first ones. A script can store the result, so it must stay the
-- same as in earlier releases.
local function by_mean(sizes, count)
  local sum = 0
  for _, size in ipairs(sizes) do
    sum = sum + size
  end
  return sum * math.max(count, #sizes) // math.max(#sizes, 1)
end

-- As of `elements`; several lie in a row. The list is not opened, because that would count as a use of it.
local function list_elements(db, value, samples, extrapolate)
  local home, version, count, more = keys.collection(value)
  local c, sizes = { prefix = keys.element_prefix(home, version), count = count, more = more }, {}
  for i, element in ipairs(list.range(db, c, 0, (samples > 0 and math.min(samples, count) or count) - 1)) do
    sizes[i] = #element + LENGTH_BYTES
  end
  return extrapolate(sizes, count)
end

-- The rows of a collection's elements: from the first few, what all of them take.
local function elements(db, value, samples, extrapolate)
  local home, version, count = keys.collection(value)
  if keys.type(value) == keys.LIST then
    return list_elements(db, value, samples, extrapolate)
  elseif keys.type(value) == keys.STRING then
    return math.min(count * keys.STRING_CHUNK, keys.string_length(value))
  end
  local prefix = keys.element_prefix(home, version)
  local sizes, extra = {}, keys.first_deadline(value) and DEADLINE_BYTES or 0 -- as if each field had one
  for row, element in db.store:scan(prefix, keys.past(prefix)) do
    sizes[#sizes + 1] = #row + #element + extra
    if #sizes == samples then
      break
    end
  end
  return extrapolate(sizes, count)
end

---What a key takes in the store.
---@param db lunode.kv.db
---@param row string    its row, and what that says
---@param value string
---@param samples integer  elements that are looked at; 0: all
---@param extrapolate fun(sizes: integer[], count: integer): integer  the size of all elements, from the samples
---@return integer bytes
function M.size(db, row, value, samples, extrapolate)
  return #row + #value + (keys.is_collection(value) and elements(db, value, samples, extrapolate) or 0)
end

command.command("MEMORY|USAGE", {
  arity = -3, flags = { "readonly" }, keys = { 2, 2, 1 }, access = "RO", group = "server", since = "4.0.0",
  complexity = "O(N) where N is the number of samples.", summary = "Estimate the memory usage of a key",
  run = function(ctx, key, ...)
    local options, samples = { ... }, SAMPLES
    for i = 1, #options, 2 do -- the last one counts
      if options[i]:upper() ~= "SAMPLES" or not options[i + 1] then
        return errors.SYNTAX
      end
      samples = numbers.integer(options[i + 1])
      if samples < 0 then
        return errors.SYNTAX
      end
    end
    local row, value, size = ctx.db:find_prefix(key)
    return size and #row + size or value and M.size(ctx.db, row, value, samples, by_mean)
  end,
})

---What is held in memory, in bytes.
---@param node lunode.kv.node
---@return {lua: integer, cache: integer, overlay: integer, queued: integer, log: integer, total: integer}
function M.parts(node)
  local store, log, queued = node.db.store:stats(), node.replica.log:stats(), node.server:queued()
  local lua = math.floor(collectgarbage("count") * 1024)
  return {
    lua = lua, cache = store.cache_bytes, overlay = store.overlay_bytes, queued = queued,
    log = log.unsynced_bytes, total = lua + store.cache_bytes + store.overlay_bytes + queued,
  }
end

command.command("MEMORY|STATS", {
  arity = 2, group = "server", since = "4.0.0", complexity = "O(1)", tips = TIPS,
  summary = "Show memory usage details",
  run = function(ctx)
    local of, count = M.parts(ctx.node), ctx.db.keys
    return resp.map {
      "total.allocated", of.total, "clients.normal", of.queued, "aof.buffer", of.log, "lua.caches", of.lua,
      "store.cache", of.cache, "store.overlay", of.overlay, "keys.count", count,
    }
  end,
})

command.command("MEMORY|DOCTOR", {
  arity = 2, group = "server", since = "4.0.0", complexity = "O(1)", tips = TIPS,
  summary = "Outputs memory problems report",
  run = function(ctx)
    local of, store = M.parts(ctx.node), ctx.db.store:stats()
    local lines = {}
    if of.queued > of.total // 2 and of.queued > 64 << 20 then
      lines[#lines + 1] = ("Clients have left %d bytes unread: see omem in CLIENT LIST."):format(of.queued)
    end
    if store.full then
      lines[#lines + 1] = "The disk is full: writes wait in memory."
    end
    if of.overlay > 64 << 20 then
      lines[#lines + 1] = ("%d bytes of writes are waiting to be flushed: the disk is too slow."):format(of.overlay)
    end
    lines[#lines + 1] = #lines == 0 and "No memory problems were detected." or nil
    return resp.verbatim(table.concat(lines, "\n") .. "\n")
  end,
})

command.command("MEMORY|MALLOC-STATS", {
  arity = 2, group = "server", since = "4.0.0", tips = TIPS,
  complexity = "Depends on how much memory is allocated, could be slow", summary = "Show allocator internal stats",
  run = function()
    return resp.verbatim "Stats not supported for the current allocator"
  end,
})

command.command("MEMORY|PURGE", {
  arity = 2, group = "server", since = "4.0.0", tips = { "request_policy:all_shards", "response_policy:all_succeeded" },
  complexity = "Depends on how much memory is allocated, could be slow",
  summary = "Ask the allocator to release memory",
  run = function()
    collectgarbage()
    loop.trim()
    return resp.OK
  end,
})

help.command("MEMORY", { group = "server", since = "4.0.0" })

return M
