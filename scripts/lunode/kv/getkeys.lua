-- Which arguments of a command are keys, and how it uses them: what its entry says about its keys, applied to a call.
local numbers = require "lunode.kv.numbers"

local M = {}

local WRITTEN = { RW = true, OW = true, RM = true }

local applying = nil ---@type lunode.kv.db?
local APPLIED = setmetatable({}, { __close = function()
  applying = nil
end })

---Makes `find` follow the format of a log entry, until the result is closed. Permissions, slots and watches depend on
---the keys, so an old entry needs the same ones that were found when it was logged. Clients' commands must not be
---checked in that way, so the caller may not yield meanwhile.
---@param db lunode.kv.db  to which the entry is applied
---@return table guard
function M.follow_format(db)
  applying = db
  return APPLIED
end

---Whether an entry is being applied whose format lacks a change.
---@param change string  a name of formats.lua
---@return boolean
function M.lacks(change)
  return applying ~= nil and not applying[change]
end

---How the command uses a key: whether it may change it.
---@param access string  as in the entry
---@return boolean
function M.is_written(access)
  return WRITTEN[access:match("^%S+")] or false
end

-- The keys whose number an argument tells.
local function add_counted(list, args, numkeys)
  local at, access, step = numkeys[1], numkeys[2], numkeys.step or 1
  local count = args[at] and numbers.parse(args[at])
  if not count or count < 1 or count > (#args - at + step - 1) // step then
    return nil
  end
  for i = at + 1, at + count * step, step do
    list[#list + 1] = { at = i, access = access }
  end
  return list
end

---The keys that are the first half of the arguments after a word. nil: the word is missing.
---@param args string[]
---@param keyword any[]  {word, from, access}
---@return {at: integer, access: string}[]?
function M.after_keyword(args, keyword)
  for i = keyword[2], #args do
    if args[i]:upper() == keyword[1] then
      local list = {}
      for at = i + 1, i + (#args - i) // 2 do
        list[#list + 1] = { at = at, access = keyword[3] }
      end
      return list
    end
  end
  return nil
end

local function is_option(options, word, at)
  for _, option in ipairs(options) do
    if word == option[1] and at >= option[2] then
      return true
    end
  end
  return false
end

-- The key after each occurrence of an option, because a parser may use any of them. A key is never an option itself.
local function add_option(list, args, option, options)
  local at = 1
  while at < #args do
    local word = args[at]:upper()
    if word == option[1] and at >= option[2] then
      list[#list + 1] = { at = at + 1, access = option[3] }
    end
    at = at + (is_option(options, word, at) and 2 or 1)
  end
end

local function add_first_option(list, args, option)
  for at = option[2], #args - 1 do
    if args[at]:upper() == option[1] then
      list[#list + 1] = { at = at + 1, access = option[3] }
      return
    end
  end
end

---The keys of a call, in the order of the entry's specs. nil: its arguments do not tell them.
---@param entry table
---@param args string[]  after the command's name
---@return {at: integer, access: string}[]?
function M.find(entry, args)
  local options, list = entry.options, {}
  if options.getkeys then
    return (options.getkeys(args))
  elseif options.keyword then
    return M.after_keyword(args, options.keyword)
  elseif options.more_keys then
    return nil -- they can be anywhere
  end
  local keys, access = options.keys, options.access or "RW"
  if keys then
    local first, last, step = keys[1], keys[2], keys[3]
    for i = first, last < 0 and #args + 1 + last or math.min(last, #args), step do
      local own = type(access) == "table" and access[math.min(i - first + 1, #access)] or access
      list[#list + 1] = { at = i, access = own }
    end
  end
  for _, option in ipairs(options.behind or {}) do
    if M.lacks "all_option_keys" then
      add_first_option(list, args, option)
    else
      add_option(list, args, option, options.behind)
    end
  end
  return options.numkeys and add_counted(list, args, options.numkeys) or not options.numkeys and list or nil
end

---The positions of a command's keys as dispatching.key_matcher takes them, and their access. Nothing if they are not
---one range with the same access.
---@param entry lunode.kv.entry
---@return integer? first, integer? last, integer? step, string? access
function M.range(entry)
  local options = entry.options
  local keys, numkeys, access = options.keys, options.numkeys, options.access or "RW"
  if options.getkeys or options.keyword or options.more_keys or options.behind then
    return nil
  elseif keys and numkeys then
    return nil
  elseif numkeys and numkeys[1] > 0 and not numkeys.step then
    return numkeys[1] + 1, 0, 1, numkeys[2] or "RW"
  elseif keys and keys[1] > 0 and keys[2] ~= 0 and type(access) == "string" then
    return keys[1], keys[2], keys[3], access
  end
end

---The keys that a call may have changed, where its entry touches "keys". nil: any key.
---@param entry lunode.kv.entry
---@param args string[]
---@return string[]?
function M.written(entry, args)
  local found = M.find(entry, args)
  if not found then
    return nil
  end
  local list = {}
  for _, key in ipairs(found) do
    if M.is_written(key.access) then
      list[#list + 1] = args[key.at]
    end
  end
  return list
end

---Whether the entry tells of any keys.
---@param entry table
---@return boolean
function M.has_keys(entry)
  local options = entry.options
  return (options.keys or options.numkeys or options.keyword or options.getkeys) ~= nil and options.access ~= "not_key"
end

return M
