-- Loads the script of a custom node. Each load has its own globals and its own copies of the script's modules, so that
-- a new version can fail beside the one that runs.

local text_file = require "lunode.text_file"

local M = {}

---Returns the script's text and a function that finds the texts of its modules; or nil and an error.
---@alias lunode.node.custom.reader fun(path: string): string?, any

---@class lunode.node.custom.code
---@field name string
---@field settings lunode.node.setting[]
---@field start fun(self: lunode.node.self)
---@field resources lunode.node.resources  what it has opened; the caller calls `was_loaded` or `discard`

---Whether a script defines a custom node, judged by its text, so that it does not have to run twice.
---@param text string
---@return boolean
function M.is_node(text)
  return text:gsub("%-%-[^\n]*", ""):find "require%s*%(?%s*[\"']lunode%.node[\"']" ~= nil
end

---@param value any
---@return boolean  whether it is a result of `node.define`
function M.is_definition(value)
  return type(value) == "table" and (getmetatable(value) or {}).__name == "lunode.node"
end

---@param path string
---@param read? lunode.node.custom.reader  (default: from the file)
---@return lunode.node.custom.code? code
---@return string? err
function M.load(path, read)
  local script, find = (read or text_file.script)(path)
  if not script then
    return nil, find
  end
  local loaded, globals = {}, setmetatable({}, { __index = _ENV })
  local opened = require("lunode.node.resources").new() -- not earlier, because `lunode run` asks about each script
  opened.is_loading, opened.is_whole = true, true
  local function compile(text, name)
    local chunk, err = load(text:gsub("^#[^\n]*", ""), "@" .. name, "t", globals)
    return chunk or error(err, 0)
  end
  function globals.require(name)
    if loaded[name] == nil then
      local text = find(name)
      local value = text and compile(text, name:gsub("%.", "/") .. ".lua")(name)
      loaded[name] = not text and opened:require(name) or value == nil or value
    end
    return loaded[name]
  end
  local ok, code = pcall(function()
    return (compile(script, path)())
  end)
  if ok and M.is_definition(code) then
    return { name = code.name, settings = code.settings, start = code.start, resources = opened }
  end
  opened:discard()
  -- `return node.define …` is a tail call, so its errors have no line in the script.
  return nil, ok and path .. " returns no node; end it with `return node.define { … }`"
    or tostring(code):gsub("^%S*node/custom/code%.lua:%d+", function() return path end)
end

return M
