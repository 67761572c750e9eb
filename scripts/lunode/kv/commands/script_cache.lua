-- Compiled scripts and functions, in a state of Lua 5.1: those that the rows have, and those that only came along.
local buggify = require "lunode.buggify"
local errors = require "lunode.kv.errors"
local function_rows = require "lunode.kv.commands.function_rows"
local logger = require "lunode.logger"
local script = require "lunode.script"
local script_rows = require "lunode.kv.commands.script_rows"
local command = require "lunode.kv.command"

local M = {}

local MOST_COMPILED = buggify.value("kv compiled scripts", 2000, 1) -- scripts; a full cache is cleared

---@class lunode.kv.script
---@field id integer  in the state of Lua 5.1
---@field sha string
---@field text string
---@field name string        for errors: its SHA1, or the name of the function
---@field call string?       it is a library, of which this function is called; "": its reply lists them
---@field read_only boolean  its flags say so
---@field declares boolean   it has flags

---@class lunode.kv.script_cache
---@field state lunode.script_state
---@field scripts_of_7_4 boolean  that of the db when it was made
---@field has_server boolean  scripts have the global `server`
---@field known table<string, lunode.kv.script>      those that are in the rows, by SHA1
---@field functions table<string, lunode.kv.script>  the same for functions, by name
---@field ids table<string, integer>                 of those of them that may write
---@field function_ids table<string, integer>
---@field names table<string, string>?               see function_rows.names; nil until it is needed
local methods = {}
local metatable = { __name = "lunode.kv.script_cache", __index = methods }

---@param db lunode.kv.db
---@param calls lunode.kv.script_calls
---@param has_server boolean
---@return lunode.kv.script_cache
function M.new(db, calls, has_server)
  local self = setmetatable({
    db = db, calls = calls, state = nil, scripts_of_7_4 = db.scripts_of_7_4, has_server = has_server,
    compiled = nil, -- sha → lunode.kv.script; "library " .. sha → id
    compiled_count = 0, known = nil, functions = nil, ids = nil, function_ids = nil,
  }, metatable)
  self:renew()
  return self
end

local LEVELS = { [0] = "debug", "debug", "info", "warn" }

---Makes a new state, in which nothing is compiled yet.
function methods:renew()
  if self.state then
    self.state:close()
  end
  self.compiled, self.compiled_count = {}, 0
  self:forget()
  self.state = script.new({
    names = command.names, short = self.calls.short, long = self.calls.long, failed = self.calls.failed,
    traceback = errors.with_traceback,
    log = function(level, text)
      logger[LEVELS[level]]("script: %s", text)
    end,
  }, self.scripts_of_7_4, self.has_server)
  self.calls.state = self.state
end

---The rows are about to lose some.
function methods:forget()
  self.known, self.functions, self.ids, self.function_ids, self.names = {}, {}, {}, {}, nil
end

---Compiles a script. Raises what is wrong with it.
---@param sha string
---@param text string
---@return lunode.kv.script
function methods:compile(sha, text)
  local one = self.compiled[sha]
  if one then
    return one
  elseif self.compiled_count >= MOST_COMPILED then
    self:renew()
  end
  local code, flags = script_rows.header(text)
  local id, err = self.state:load(code)
  if not id then
    error(errors.quoting("ERR Error compiling script (new function): %s", err), 0)
  end
  one = {
    id = id, sha = sha, text = text, name = sha, read_only = flags and flags["no-writes"] or false,
    declares = flags ~= nil,
  }
  self.compiled[sha], self.compiled_count = one, self.compiled_count + 1
  return one
end

---Compiles a library, for calls of one of its functions. Raises what is wrong with it.
---@param text string
---@param call string  the function's name; "": for a list of all
---@param read_only boolean
---@return lunode.kv.script
function methods:compile_library(text, call, read_only)
  local sha = script.sha1(text)
  local id, err = self.compiled["library " .. sha]
  if not id then
    if self.compiled_count >= MOST_COMPILED then
      self:renew()
    end
    local _, code = function_rows.header(text)
    id, err = self.state:load(code, true)
    if not id then
      error(errors.quoting("ERR Error compiling function: %s", err), 0)
    end
    self.compiled["library " .. sha], self.compiled_count = id, self.compiled_count + 1
  end
  return { id = id, sha = sha, text = text, name = call, call = call, read_only = read_only, declares = true }
end

---The same one, in a new state.
---@param one lunode.kv.script
---@return lunode.kv.script
function methods:compile_again(one)
  self:renew()
  if one.call then
    return self:compile_library(one.text, one.call, one.read_only)
  end
  return self:compile(one.sha, one.text)
end

-- Whether what the rows have may still be undone.
local function is_unsure(self)
  return self.db.writing and self.db.changed
end

---The script of a SHA1, if the rows have it.
---@param sha string
---@return lunode.kv.script?
function methods:find(sha)
  local one = self.known[sha]
  if one then
    return one
  elseif #sha ~= 40 then
    return nil
  end
  local lower = sha:lower()
  local text = script_rows.find(self.db, lower)
  if not text then
    return nil
  end
  one = self:compile(lower, text)
  if sha == lower and not is_unsure(self) then
    self.known[sha], self.ids[sha] = one, not one.read_only and one.id or nil
  end
  return one
end

-- The function whose name differs from this one in case alone.
local function find_in_other_case(self, name)
  local names = self.names or function_rows.names(self.db)
  self.names = not is_unsure(self) and names or nil
  local own = names[name:lower()]
  return own and own ~= name and self:find_function(own) or nil
end

---The function of a name, if a library has it.
---@param name string
---@return lunode.kv.script?
function methods:find_function(name)
  local one = self.functions[name]
  local library = not one and function_rows.find_by_function(self.db, name)
  if not library then
    return one or self.db.caseless_functions and find_in_other_case(self, name) or nil
  end
  local compiled, is_sure = self:compile_library(library.text, name, false), not is_unsure(self)
  for _, its in ipairs(library.functions) do -- all of them, because reading the library costs as much for each
    local read_only = its.flags[1] == "no-writes" -- it comes first
    local found = {
      id = compiled.id, sha = compiled.sha, text = compiled.text, name = its.name, call = its.name,
      read_only = read_only, declares = true,
    }
    one = its.name == name and found or one
    if is_sure then
      self.functions[its.name], self.function_ids[its.name] = found, not read_only and found.id or nil
    end
  end
  return one
end

return M
