-- Has busted read its configuration, which is its defaults and a project's .busted file, and applies the parts that
-- specs depend on. Output, order and repetition are left to the options of `lunode test`.

local fs = require "lunode.util.fs"
local posix = require "lunode.posix"
local text_file = require "lunode.util.text_file"

local M = {}

local DEFAULT_LPATH = "./src/?.lua;./src/?/?.lua;./src/?/init.lua" -- busted's
local LISTS = { -- options that are used as lists of strings
  "ROOT", "Xhelper", "e", "exclude-pattern", "exclude-tags", "filter", "filter-out", "pattern", "tags",
}

---What the process of a spec file needs of the configuration.
---@class lunode.test.environment
---@field lpath string
---@field cpath string
---@field lazy boolean
---@field statements string[]
---@field helper string?
---@field helper_arguments string[]

local function is_list_of_strings(value)
  if type(value) ~= "table" then
    return false
  end
  for key, element in pairs(value) do
    if math.type(key) ~= "integer" or type(element) ~= "string" then
      return false
    end
  end
  return true
end

---@return table? config  by the names of busted's options
---@return string? err
function M.read()
  local cli = require "busted.modules.cli" { standalone = false }
  cli:set_name ".busted"
  -- The file that `lunode new` writes runs the lunode on PATH, which must be this one.
  local path = os.getenv "PATH" or "/bin:/usr/bin"
  assert(posix.setenv("PATH", fs.executable():match "^.*/" .. ":" .. path))
  local ok, config, err = pcall(cli.parse, cli, { "--ignore-lua" })
  assert(posix.setenv("PATH", path))
  if not ok then
    return nil, ".busted has a value of the wrong type: " .. tostring(config)
  elseif not config then
    return nil, err
  end
  for _, name in ipairs(LISTS) do
    if not is_list_of_strings(config[name]) then
      return nil, (".busted: %s must be a list of strings, in braces"):format(name)
    end
  end
  return config
end

---@param config table
---@return lunode.test.environment
function M.environment(config)
  return {
    lpath = config.lpath,
    cpath = config.cpath,
    lazy = config.lazy,
    statements = config.e,
    helper = config.helper ~= "" and config.helper or nil,
    helper_arguments = config.Xhelper,
  }
end

-- This binary's own templates stay first, because the configuration may name another installation's modules.
local function prefixed(search_path, prefix)
  local own = fs.executable():match "^.*/" .. "../"
  local first, last = {}, {}
  for template in (prefix .. ";" .. search_path):gmatch "[^;]+" do
    table.insert(template:sub(1, #own) == own and first or last, template)
  end
  return table.concat(table.move(last, 1, #last, #first + 1, first), ";")
end

---Raises an error if a statement or the helper fails.
---@param busted table  its core
---@param environment lunode.test.environment
function M.apply(busted, environment)
  -- A script's directory is searched before the first "./", so "./src/" would put it before the installed modules.
  local lpath = (";" .. environment.lpath):gsub(";%./(%w)", ";%1")
  package.path = prefixed(package.path, lpath)
  if environment.lpath == DEFAULT_LPATH then -- a project's own lpath stands for the LUA_PATH of its members
    text_file.for_specs = lpath
  end
  package.cpath = prefixed(package.cpath, environment.cpath)
  if environment.lazy then
    busted.register("setup", "lazy_setup")
    busted.register("teardown", "lazy_teardown")
  end
  package.loaded["lunode.test.busted"] = true -- the harness has done that helper's work
  for _, statement in ipairs(environment.statements) do
    assert(load(statement, "=.busted"))()
  end
  if environment.helper then
    local load_helper = require "busted.modules.helper_loader"()
    local ok, err = load_helper(busted, environment.helper, { arguments = environment.helper_arguments })
    if not ok then
      error(("the helper %s of .busted failed: %s"):format(environment.helper, err), 0)
    end
  end
end

return M
