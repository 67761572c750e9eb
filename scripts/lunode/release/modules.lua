-- Finds the texts of a script's modules, for the loader. Those that the script requires only after it has loaded are
-- read in advance, so that a change of their files needs a reload.

local collections = require "lunode.util.collections"
local hash = require "lunode.hash"
local own_files = require "lunode.util.own_files"
local release_files = require "lunode.release.files"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"

local M = {}

local INSTALLED = (own_files.ROOT or ""):gsub(".+", "%0?.lua;%0?/init.lua")

---Finds a module on the disk (text_file.finder) or in a release (release/files): in the usual places, or else with
---the given templates. Returns its text, the `path` of lunode.node.module, and whether a release has left it to the
---member's disk. Returns nil and an error if the file cannot be read.
---@alias lunode.node.finder fun(name: string, templates?: string): string?, string?, boolean?

---@class lunode.node.module
---@field text string
---@field path string?  only if the module has the process's globals, as those in the script's added directories do
---@field is_unshipped boolean?

-- The templates that a script has put before and after the process's package.path.
local function added_templates(search_path, base_path)
  local from, to = search_path:find(base_path, 1, true)
  if not from then
    return search_path, ""
  end
  return search_path:sub(1, from - 1), search_path:sub(to + 1)
end

---@param name string  of a module
---@return boolean  false for an add-on with lunode's prefix, and for the I/O modules of a simulated process
function M.is_lunode(name)
  if not name:find "^lunode%." then
    return name == "lunode"
  end
  return (package.preload[name] or package.searchpath(name, INSTALLED)) ~= nil
end

local function locate(script, name)
  if M.is_lunode(name) then
    return nil
  end
  local text, path, is_unshipped = script.find(name)
  if script.package.path ~= script.base_path then
    local before, after = added_templates(script.package.path, script.base_path)
    local other, other_path, is_other_unshipped = script.find(name, text and before or before .. ";" .. after)
    if other_path and (other ~= text or not text) then -- "./?.lua" finds the usual module again
      text, path, is_unshipped = other, other_path, is_other_unshipped
    end
  end
  if not text then
    return nil, path
  elseif is_unshipped then
    release_files.note_unshipped(script, path)
  elseif name:find "^lunode%." then -- an add-on has the process's globals, as lunode's own modules do
    path = path or name:gsub("%.", "/") .. ".lua"
  end
  return { text = text, path = path, is_unshipped = is_unshipped }
end

---The module that the script would get now. Raises an error if its file cannot be read.
---@param script lunode.node.script
---@param name string
---@return lunode.node.module?
function M.find(script, name)
  local module, err = locate(script, name)
  if err then
    error(err, 0)
  end
  return module
end

---As `find`, for a module that may never be required: a file that cannot be read is missing.
---@param script lunode.node.script
---@param name string
---@return lunode.node.module?
function M.peek(script, name)
  return (locate(script, name))
end

---@param name string
---@param module lunode.node.module
---@return string  its name in error messages
function M.file_of(name, module)
  return module.path or name:gsub("%.", "/") .. ".lua"
end

-- ---------------------------------------------------------------- modules that are required later

---Calls `fn` for each module that a text may pass to `workers.start`, whatever it calls `workers`.
---@param text string
---@param fn fun(name: string)
function M.each_worker(text, fn)
  if text:find("lunode.workers", 1, true) then
    for name in text:gmatch "start[%s(,]*[\"']([%w_./-]+)[\"']" do
      fn(name)
    end
  end
end

---@param script lunode.node.script
---@param sources string[]  the texts that have run
---@param has_run table<string, any>  the modules to leave out
---@param others table<string, any>  further names, which the previous code may have computed
---@return table<string, lunode.node.module> late  by name
---@return integer? id  a hash of the modules whose names are in the code, so equal files give equal hashes
function M.read_late(script, sources, has_run, others)
  local late, seen, id = {}, {}, nil
  local add
  local function scan(text) -- also the comments: members of all versions must agree on the hash
    for name in text:gmatch "require[%s(,]*[\"']([%w_./-]+)[\"']" do
      add(name)
    end
    M.each_worker(text, add)
  end
  function add(name)
    if not (seen[name] or has_run[name]) then
      seen[name], late[name] = true, script.late[name] or M.peek(script, name)
      scan(late[name] and late[name].text or "")
    end
  end
  for _, text in ipairs(sources) do
    scan(text)
  end
  for _, name in ipairs(sorted.keys(late)) do
    if not late[name].is_unshipped then
      id = hash.of(id or 0, name, late[name].text)
    end
  end
  for _, name in ipairs(sorted.keys(others)) do
    add(name)
  end
  return late, id
end

---Compiles the modules that have changed. Any other may never be required: its name can be in a comment.
---@param late table<string, lunode.node.module>
---@param previous table<string, lunode.node.module>
---@return string? err
function M.check(late, previous)
  for _, name in ipairs(sorted.keys(late)) do
    local module = late[name]
    if previous[name] and module.text ~= previous[name].text then
      local chunk, err = text_file.compile(module.text, "module " .. name, module.path and "bt" or "t")
      if not chunk then
        return err
      end
    end
  end
end

---A version whose modules are not in a log: of a custom node, or of kv.
---@class lunode.node.local_script: lunode.node.script
---@field texts table<string, lunode.node.module>  all modules that were read
---@field sources string[]  the texts that have run while it loaded

---The module to run. A script that clears `package.loaded`, or tries again after an error, gets the file's new text.
---@param script lunode.node.local_script
---@param name string
---@return lunode.node.module?
---@return boolean is_in_id  whether it belongs into the hash of the code
function M.take(script, name)
  local module = script.late[name] or M.find(script, name)
  script.texts[name], script.late[name] = module, nil
  if not module or module.is_unshipped or not script.resources.is_loading then
    return module, false
  end
  table.insert(script.sources, module.text)
  return module, true
end

---Reads the modules that the script may require later.
---@param script lunode.node.local_script
---@param running lunode.node.local_script?  the version that it replaces
---@return integer id
---@return string? err
function M.keep_late(script, running)
  local previous = running and running.texts or {}
  local late, id = M.read_late(script, script.sources, script.texts, previous)
  script.late = late
  collections.merge(script.texts, late)
  return id or 0, M.check(late, previous)
end

return M
