-- The code of a pool. Workers get their modules from the parent, which keeps each text, so that a replacement runs the
-- same code even if the files have changed.

local collections = require "lunode.util.collections"
local modules = require "lunode.release.modules"
local releases = require "lunode.release"
local secrets = require "lunode.util.secrets"
local worker_io = require "lunode.workers.io"

local M = {}

---What a worker needs in order to load its module.
---@class lunode.workers.setup
---@field module string
---@field max_message integer
---@field settings string?  encoded
---@field release string?  encoded
---@field standing lunode.migrations.standing
---@field secret_variables table<string, true>  which its subprocesses must not inherit
---@field search_path string  of the script
---@field path string  of the process
---@field cpath string

---@class lunode.workers.code
---@field setup lunode.workers.setup
---@field find lunode.node.finder

---@type lunode.node.finder
local function find_for_plain_script(name, templates)
  local path = package.searchpath(name, templates or package.path)
  if not path then
    return nil
  end
  local text, err = worker_io.read_source(path)
  return text, err or path
end

-- The texts that the version has, and those that the module names.
local function read_known(script, module)
  local known = {}
  for _, field in ipairs { "late", "texts", "bundled" } do
    collections.merge(known, script[field])
  end
  local view = setmetatable({ late = known }, { __index = script })
  return collections.merge(known, (modules.read_late(view, {}, {}, { [module] = true })))
end

---@param module string
---@param max_message integer
---@param version lunode.node.script?
---@return lunode.workers.code
function M.new(module, max_message, version)
  local script = version or { find = find_for_plain_script, package = package, base_path = package.path } --[[@as any]]
  local known, found = read_known(script, module), {}
  local function find(name, templates)
    if known[name] then
      return known[name].text, known[name].path
    end
    local key = name .. "\0" .. (templates or "")
    local result = found[key] or { script.find(name, templates) }
    found[key] = result[1] and result
    return result[1], result[2]
  end
  return {
    find = find,
    setup = {
      module = module, max_message = max_message,
      release = releases.is_deployed(script.release) and script.release.bytes or nil,
      search_path = script.package.path, path = script.base_path, cpath = package.cpath,
      standing = version and version.resources:standing() or {}, secret_variables = secrets.variables,
    },
  }
end

return M
