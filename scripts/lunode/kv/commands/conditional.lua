-- The conditional writes of strings that came with Redis 8 and Valkey 9: MSETEX, DELEX and DELIFEQ.
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local costs = require "lunode.kv.commands.script_costs"
local deadline = require "lunode.kv.data.deadline"
local grammar = require "lunode.kv.grammar"
local hash = require "lunode.hash"
local keys = require "lunode.kv.keys"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"

local M = {}

local BAD_COUNT = resp.error("ERR invalid numkeys value")
local MISSING_PAIRS = resp.error("ERR wrong number of key-value pairs")
local DELEX_ARITY = resp.error("ERR wrong number of arguments for 'delex' command")
local NOT_STRING = resp.error("ERR Key should be of string type if conditions are specified")
local BAD_CONDITION = resp.error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
local BAD_DIGEST = resp.error("ERR must be exactly 16 hexadecimal characters")

local parse_options = grammar.new("[NX|XX] [KEEPTTL|" .. deadline.GRAMMAR .. "]")

---Parses the arguments of MSETEX, or raises its error.
---@param args string[]
---@return integer last  the position of the last value
---@return string? condition, any unit, string? time
function M.parse_msetex(args)
  local count = numbers.at_least(args[1], 1, BAD_COUNT)
  if count > (#args - 1) // 2 then
    error(count >= 1 << 31 and BAD_COUNT or MISSING_PAIRS, 0)
  end
  return 1 + 2 * count, parse_options(args, 2 + 2 * count)
end

command.command("MSETEX", {
  arity = -4, variadic = true, gated = "commands_of_8", flags = { "write", "denyoom" },
  numkeys = { 1, "OW update", step = 2 },
  group = "string", tips = { "request_policy:multi_shard", "response_policy:all_succeeded" }, since = "8.4.0",
  syntax = ("numkeys (key value)... [NX|XX] [%s|KEEPTTL]"):format(deadline.SYNTAX), complexity = complexity.STRINGS,
  summary = "Stores strings under several keys with one expiry, optionally if all or none of them exist",
  imported = function(write, words)
    local last = 2 + 2 * assert(math.tointeger(words[2]))
    for i = 3, last, 2 do
      write(table.move(words, last + 1, #words, 4, { "SET", words[i], words[i + 1] }))
    end
  end,
  run = function(ctx, args)
    local db, last, condition, unit, time = ctx.db, M.parse_msetex(args)
    local expiry = time and deadline.parse("msetex", unit, time, ctx.now)
    for i = 2, condition and last or 0, 2 do
      if condition == (db:expiry(args[i]) and "NX" or "XX") then
        return 0
      end
    end
    for i = 2, last, 2 do
      local key = args[i]
      db:set(key, args[i + 1], expiry or unit and select(2, db:expiry(key)))
      if time then
        ctx:notify("g", "expire", key) -- first, as in Redis, and unlike SET
      end
      ctx:notify("$", "set", key)
    end
    return 1
  end,
})

-- ---- deleting

local function delete(ctx, key)
  if not ctx.db:delete(key) then
    return 0
  end
  ctx:notify("g", "del", key)
  return 1
end

-- A digest is the XXH3 hash with seed 0. This seed cancels what hash.of adds for a string's type and length.
local function has_digest(text, digest)
  if #digest ~= 16 then
    error(BAD_DIGEST, 0)
  end
  return ("%016x"):format(hash.of(-5 - 31 * #text, text)) == digest:lower()
end

-- A comparison, and the result for which the key is deleted.
local condition_of = grammar.choice({
  IFEQ = { rawequal, true }, IFNE = { rawequal, false }, IFDEQ = { has_digest, true }, IFDNE = { has_digest, false },
}, BAD_CONDITION)

local COMPARES = "RW access delete" -- a comparison reveals the value, as that of SET IFEQ does

local function as_del(write, words)
  write { "DEL", words[2] }
end

command.command("DELEX", {
  arity = -2, variadic = true, gated = "commands_of_8", flags = { "write", "fast" }, keys = { 1, 1, 1 },
  access = COMPARES .. " variable_flags", group = "string", since = "8.4.0",
  syntax = "key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]", frees = true, cost = costs.measured,
  complexity = complexity.STRINGS,
  summary = "Deletes a key, optionally depending on its string or that string's digest",
  imported = as_del,
  getkeys = function(args)
    return { { at = 1, access = args[2] and COMPARES or "RM delete" } }
  end,
  run = function(ctx, args)
    if #args == 1 then
      return delete(ctx, args[1])
    elseif #args ~= 3 then
      return DELEX_ARITY
    end
    local _, value = ctx.db:find(args[1])
    if not value then
      return 0
    elseif keys.type(value) ~= keys.STRING then
      return NOT_STRING
    end
    local compare, wanted = table.unpack(condition_of(args[2]))
    return compare(ctx.db:text(value), args[3]) == wanted and delete(ctx, args[1]) or 0
  end,
})

command.command("DELIFEQ", {
  arity = 3, gated = "commands_of_8", flags = { "write", "fast" }, keys = { 1, 1, 1 }, access = COMPARES,
  group = "string", since = "9.0.0", syntax = "key value", frees = true, cost = costs.measured,
  complexity = complexity.STRINGS,
  summary = "Deletes a key if it holds the given string",
  imported = as_del,
  run = function(ctx, key, expected)
    return ctx.db:get(key) == expected and delete(ctx, key) or 0
  end,
})

return M
