-- The libraries of functions that the state knows. They are rows, so that all members and each replay know the same:
--
--   0xFF "function/" library         → functions:s4be text    functions: a reply, {name, description, flags} each
--   0xFF "function-name/" function   → library
--
-- They stay until FUNCTION DELETE or FLUSH.
local errors = require "lunode.kv.errors"
local keys = require "lunode.kv.keys"
local resp = require "lunode.resp"

local M = {}

local ROW, ROW_END = "\xFFfunction/", "\xFFfunction0"
local NAME_ROW = "\xFFfunction-name/"
M.RANGE = { NAME_ROW, ROW_END } -- of both
local VALUE = ">s4"

local MOST_BYTES = 64 << 20 -- of texts

local TOO_MANY = resp.error(("ERR the libraries take %d MiB already; FUNCTION DELETE drops one")
  :format(MOST_BYTES >> 20))

---@class lunode.kv.library
---@field name string
---@field text string
---@field functions {name: string, description: string?, flags: string[]}[]

local function unpack_library(name, value)
  local described, at = VALUE:unpack(value)
  local functions = {}
  for i, one in ipairs((resp.decode(described))) do
    functions[i] = { name = one[1], description = one[2] ~= resp.null and one[2] or nil, flags = one[3] }
  end
  return { name = name, text = value:sub(at), functions = functions }
end

---@param db lunode.kv.db
---@param name string
---@return lunode.kv.library?
function M.find(db, name)
  local value = db:stored(ROW .. name)
  return value and unpack_library(name, value)
end

---The library that has a function.
---@param db lunode.kv.db
---@param name string  the function's
---@return lunode.kv.library?
function M.find_by_function(db, name)
  local library = db:stored(NAME_ROW .. name)
  return library and M.find(db, library)
end

---The names of all functions, by their lower-case forms. Before keys format 4, names could differ in case alone.
---@param db lunode.kv.db
---@return table<string, string>
function M.names(db)
  local names = {}
  for row in db.store:scan(NAME_ROW, keys.past(NAME_ROW)) do
    local name = row:sub(#NAME_ROW + 1)
    names[name:lower()] = name
  end
  return names
end

---All libraries, ordered by name.
---@param db lunode.kv.db
---@return lunode.kv.library[]
function M.list(db)
  local list = {}
  for row, value in db.store:scan(ROW, ROW_END) do
    list[#list + 1] = unpack_library(row:sub(#ROW + 1), value)
  end
  return list
end

---Deletes a library, if there is one of this name.
---@param db lunode.kv.db
---@param name string
---@return boolean existed
function M.delete(db, name)
  local library = M.find(db, name)
  if not library then
    return false
  end
  for _, one in ipairs(library.functions) do
    db:put_own(NAME_ROW .. one.name, nil)
  end
  db:put_own(ROW .. name, nil)
  return true
end

---Adds libraries, in place of those that have their names where this is wanted. Raises where a name is taken.
---@param db lunode.kv.db
---@param libraries {name: string, text: string, described: string}[]  described: as in the rows
---@param replace boolean
function M.add(db, libraries, replace)
  for _, one in ipairs(libraries) do
    if M.delete(db, one.name) and not replace then
      error(errors.quoting("ERR Library %s already exists", one.name), 0)
    end
  end
  local taken = M.names(db)
  for _, one in ipairs(libraries) do
    for _, described in ipairs((resp.decode(one.described))) do
      local row = NAME_ROW .. described[1]
      if db:stored(row) or db.caseless_functions and taken[described[1]:lower()] then
        error(errors.quoting("ERR Function %s already exists", described[1]), 0)
      end
      db:put_own(row, one.name)
      taken[described[1]:lower()] = described[1]
    end
    db:put_own(ROW .. one.name, VALUE:pack(one.described) .. one.text)
  end
  local bytes = 0
  for _, value in db.store:scan(ROW, ROW_END) do
    bytes = bytes + #value
  end
  if bytes > MOST_BYTES then
    error(TOO_MANY, 0)
  end
end

---Forgets all.
---@param db lunode.kv.db
function M.flush(db)
  for _, library in ipairs(M.list(db)) do
    M.delete(db, library.name)
  end
end

local NO_METADATA = resp.error("ERR Missing library metadata")
local BAD_METADATA = resp.error("ERR Invalid library metadata")
local TWO_NAMES = resp.error("ERR Invalid metadata value, name argument was given multiple times")
local NO_NAME = resp.error("ERR Library name was not given")
local BAD_NAME = resp.error("ERR Library names can only contain letters, numbers, or underscores(_) and must be at "
  .. "least one character long")

---What a library's first line says: "#!lua name=limits". Raises where it cannot be.
---@param text string
---@return string name
---@return string code  that line is empty in it, so that others keep their numbers
function M.header(text)
  if text:sub(1, 2) ~= "#!" then
    error(NO_METADATA, 0)
  end
  local line, code = text:match("^([^\n]*)(\n.*)$")
  if not line or select(2, line:gsub('"', "")) % 2 == 1 then
    error(BAD_METADATA, 0)
  end
  local engine, options = line:match("^#!(%S*)(.*)")
  local name
  for option in options:gmatch("%S+") do
    local value = option:match("^[Nn][Aa][Mm][Ee]=(.*)$")
    if not value then
      error(errors.quoting("ERR Invalid metadata value given: %s", option), 0)
    elseif name then
      error(TWO_NAMES, 0)
    end
    name = value:match('^"(.*)"$') or value
  end
  if not name then
    error(NO_NAME, 0)
  elseif not name:find("^[%w_]+$") then
    error(BAD_NAME, 0)
  elseif engine:lower() ~= "lua" then
    error(errors.quoting("ERR Engine '%s' not found", engine), 0)
  end
  return name, code
end

return M
