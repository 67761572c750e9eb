-- Finds the consoles that a command line names: sockets, data directories, those of `lunode up`, and HOST:DIR.

local files = require "lunode.command.files"
local layouts = require "lunode.command.up_layout"

local M = {}

-- A directory has its console in it.
local function path_of(word)
  local path = word:match "^unix:(.+)$"
  if path then
    return path
  elseif word:find "%.sock$" then
    return word
  end
  return (word:gsub("(.)/+$", "%1")) .. "/console.sock"
end

---@param word string
---@return string? host  nil unless the word has the form [USER@]HOST:DIR, and is no local path
---@return string? dir
function M.split_remote(word)
  local host, rest = word:match "^([^/]*%]):(.+)$"
  if not host then
    host, rest = word:match "^([^/:]+):(.+)$"
  end
  if host and host ~= "unix" and not files.exists(word) then
    return host, rest
  end
end

-- Appends the consoles of one argument. Returns an error, if any.
local function add_targets(list, word)
  local host, rest = M.split_remote(word)
  local path = path_of(rest or word)
  if #path > 107 then
    return ("%s: a socket path is limited to 107 bytes; change to a directory closer to it and use a relative path")
      :format(path)
  end
  local dir, name = path:match "^(.-)([^/]*)$"
  local ssh, nodes
  local location = dir
  if host then
    ssh = require("lunode.cli.ssh").new(host, dir == "" and "." or dir)
    nodes = ssh:nodes()
    location = host .. ":" .. dir
  elseif files.exists(dir .. "cluster.json") then
    local layout = layouts.read(dir .. ".")
    nodes = layout and layouts.nodes(layout)
  end
  for _, node in ipairs(name == "console.sock" and nodes or { {} }) do
    local socket = (node.id and node.id .. "/" or "") .. name
    list[#list + 1] = {
      id = node.id or word, is_unnamed = not node.id, group = node.group, path = location .. socket,
      forward = ssh and function() return ssh:forward(socket) end,
    }
  end
end

---In a task.
---@param words string[]
---@return lunode.repl.target[]?
---@return string? err
function M.find(words)
  local list = {}
  for _, word in ipairs(words) do
    local err = add_targets(list, word)
    if err then
      return nil, err
    end
  end
  return list
end

return M
