-- Reads a config file: Lua that can set values and do nothing else, or a format that the caller knows. Does not know
-- which keys there are.
--
--   listen = "127.0.0.1:7000"                 or      return { listen = "127.0.0.1:7000", maxclients = 100 }
--   maxclients = 10 * 10
--
-- The chunk is text, sees no function and no library (not even the methods of strings), and ends after a number
-- of instructions or when it has taken too much memory. So a config file from elsewhere can be wrong, not harmful.

local literals = require "lunode.options.literals"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"
local yes_no = require("lunode.options.values").yes_no

local M = {}

local EXAMPLE = '; expected lines such as: listen = "127.0.0.1:7000"'
local MAX_BYTES = 1024 * 1024
local MAX_INSTRUCTIONS = 100000
local MAX_KILOBYTES = 16 * 1024 -- that it may take while it runs
local MARGIN = 256 -- kilobytes that must be free after a collection, or each instruction could cause another one

---@class lunode.options.config_entry
---@field key any       as in the file; meant to be a string
---@field value any
---@field where string  "FILE:LINE", or "FILE" if the line is unknown
---@field typed? string  the source of a number that is one word, such as 007 or 2024-06-20
---@field is_read? boolean  the file itself has used the value
---@field is_conditional? boolean  the file has an `if`, so this value may be meant to replace a default
---@field is_duplicate? boolean  its table has the key twice, and Lua has kept only this value

-- Runs the chunk with nothing but its own globals. Returns as coroutine.resume does, and how many instructions it took.
local function run_bounded(chunk)
  local strings = getmetatable("")
  local methods = strings.__index
  local instructions = 0
  local limit = collectgarbage("count") + MAX_KILOBYTES
  -- Looked at before every instruction, as `s = s .. s` needs few of them to fill the memory.
  local function watch()
    instructions = instructions + 1
    if instructions > MAX_INSTRUCTIONS then
      error("evaluation took too long; check the file for an infinite loop", 2)
    elseif collectgarbage("count") > limit and collectgarbage() and collectgarbage("count") > limit - MARGIN then
      error("evaluation used too much memory", 2)
    end
  end
  local thread = coroutine.create(chunk)
  debug.sethook(thread, watch, "", 1)
  strings.__index = nil
  local ok, result = coroutine.resume(thread)
  strings.__index = methods
  return ok, result, instructions
end

local _, _, INSTRUCTIONS_OF_NOTHING = run_bounded(load "")

---Reads a file in another format than Lua. Returns nothing if the text is not in that format.
---@alias lunode.options.other_format fun(text: string, path: string): lunode.options.config_entry[]?, string?

---@param path string
---@param other_format? lunode.options.other_format
---@param has_words? boolean  yes, no, on and off need no quotes
---@return lunode.options.config_entry[]? entries  in the order of their assignments
---@return string? err  one line, with the path in it
---@return string? text  of the file, if the error may quote it
---@return table<string, boolean>? unused_locals
function M.load(path, other_format, has_words)
  local text, err = text_file.read(path, MAX_BYTES)
  if not text then
    return nil, err
  elseif not text:find "%S" then -- an interrupted write must not take the password away
    return nil, path .. " is empty; if it is meant to set nothing, put a comment in it"
  end

  local entries, latest = {}, {}
  local env = setmetatable({}, {
    __index = function(_, name)
      local value = latest[name] and latest[name].value
      if value == nil and has_words and yes_no(name) ~= nil then
        return name
      elseif value == nil then -- in a table that is returned, it would count as not given
        error(name .. ' is not set in this file; to use it as a string, put it in quotes: "' .. name .. '"', 2)
      end
      latest[name].is_read = true
      return value
    end,
    __newindex = function(_, key, value)
      local line = debug.getinfo(2, "l").currentline
      latest[key] = { key = key, value = value, where = path .. ":" .. line }
      entries[#entries + 1] = latest[key]
    end,
  })
  local chunk, syntax = load(text, "@" .. path, "t", env)
  if other_format and (not chunk or text:find "%w%s+[\"']") then
    local found, fault = other_format(text, path)
    if found or fault then
      return found, fault
    end
  end
  if not chunk then
    local has_place = syntax:find("^[^:]+:%d+: ")
    local advice = (syntax:find "near '#'$" and "; a comment starts with --" or "") .. EXAMPLE
    return nil, has_place and syntax .. advice or path .. ": " .. syntax, text
  end

  local ok, result, instructions = run_bounded(chunk)
  if not ok then
    return nil, type(result) == "string" and result or path .. ": error in the file", text
  end
  if result ~= nil and type(result) ~= "table" then
    return nil, ("%s: returns a %s; a config file must return a table or nothing"):format(path, type(result))
  elseif result == nil and #entries == 0 and instructions > INSTRUCTIONS_OF_NOTHING then
    return nil,
      path .. ": the file sets nothing: `local` variables are not settings, and a table needs `return` before it"
      .. EXAMPLE
  end
  local keys = sorted.keys(result or {}, function(a, b)
    return tostring(a) < tostring(b)
  end)
  for _, key in ipairs(keys) do
    entries[#entries + 1] = { key = key, value = result[key], where = path }
  end
  err = literals.annotate(entries, text, path)
  return not err and entries or nil, err, nil, literals.unused_locals(text)
end

return M
