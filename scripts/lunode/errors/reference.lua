-- Reads the API reference, which is installed beside the modules.

local text_file = require "lunode.util.text_file"

local M = {}

---@class lunode.reference.entry
---@field name string  "lunode.task", "task.sleep", "conn:write"
---@field level integer  of its heading: 1 for modules, 2 for types, 3 for functions
---@field title string
---@field lines string[]

---@return lunode.reference.entry[]
function M.read()
  local path = package.searchpath("lunode_reference.README", (package.path:gsub("%.lua%f[;\0]", ".md")))
  if not path then
    error("help: the directory lunode_reference is missing beside lunode's modules; reinstall lunode", 0)
  end
  local entries, pages = {}, { assert(text_file.read(path)) }
  for name in pages[1]:gmatch "%((lunode[%w_.]*%.md)%)" do
    pages[#pages + 1] = assert(text_file.read(path:match "^.*/" .. name))
  end
  for line in table.concat(pages):gmatch "([^\n]*)\n" do
    local marks, title = line:match "^(##?#?) `?(.-)`?$"
    if marks then
      entries[#entries + 1] = { name = title:match "^[^(]*", level = #marks, title = title, lines = {} }
    elseif entries[1] and not line:find "^```" then
      table.insert(entries[#entries].lines, line)
    end
  end
  return entries
end

return M
