-- Finds out which tests of an earlier release a later tree runs, too: on the same programs, with the same assertions.
-- A program is an example, or the code on a page of the manual. A spec that names no program is one itself.

local data = require "spec.support.data"
local tmp = require "lunode.test.tmp"

local M = {}

local function list(dir, arguments)
  local paths = {}
  for path in data.sh("cd %s && find " .. arguments .. " | LC_ALL=C sort", dir):gmatch "[^\n]+" do
    paths[#paths + 1] = path
  end
  return paths
end

---@param dir string  has spec/, examples/, docs/ and README.md
function M.tree(dir)
  local texts = setmetatable({}, { __index = function(self, path)
    self[path] = tmp.read(dir .. "/" .. path) or false
    return self[path]
  end })
  return {
    texts = texts, specs = list(dir, "spec -name '*_spec.lua'"),
    programs = list(dir, "README.md docs examples -type f '(' -name '*.md' -o -path 'examples/*' ')'"),
  }
end

-- ---------------------------------------------------------------- specs

-- The lines without comments. Where a spec and its helpers are, and how many seeds it runs, changes no assertion.
local function statements(text)
  local lines = {}
  for line in text:gmatch "%S[^\n]*" do
    if not line:find "^%-%-" then
      lines[#lines + 1] = line:gsub('"spec[%w_./]*"', ""):gsub("%.%./", ""):gsub("{ seeds = %d+[^}]*}", "")
    end
  end
  return lines
end

-- Whether a later spec has every statement of an earlier one, in order. It may have more tests.
local function contains(text, wanted)
  local at = 1
  for _, line in ipairs(statements(text)) do
    at = line == wanted[at] and at + 1 or at
  end
  return at > #wanted
end

-- Specs move, so this looks at all of them.
local function has_spec(tree, text)
  local wanted, title = statements(text), text:match 'it%(+"[^"]*"' or ""
  for _, path in ipairs(tree.specs) do
    if tree.texts[path]:find(title, 1, true) and contains(tree.texts[path], wanted) then
      return true
    end
  end
  return false
end

-- ---------------------------------------------------------------- programs

local function is_page(path)
  return path:find "%.md$" ~= nil
end

-- What specs run of a file. The prose of a page is left out.
local function code_of(tree, path)
  local text = tree.texts[path]
  if not (text and is_page(path)) then
    return text
  end
  local lines, is_open = {}, false
  for line in text:gmatch "([^\n]*)\n" do
    local is_fence = line:find "^```" ~= nil
    if is_open or is_fence or line:find "^    " then
      lines[#lines + 1] = line
    end
    is_open = is_open ~= is_fence
  end
  return table.concat(lines, "\n")
end

local function is_same(old, later, path)
  local code = code_of(old, path)
  if code ~= code_of(later, path) then
    return false
  end
  for example in code:gmatch "examples/[%w_/]+%.%l+" do -- that it runs
    if old.texts[example] ~= later.texts[example] then
      return false
    end
  end
  return true
end

local function is_in_any(old, trees, path)
  for _, later in ipairs(trees) do
    if is_same(old, later, path) then
      return true
    end
  end
  return false
end

local function with_helpers(tree, text)
  for module in text:gmatch 'require[ (]"(spec%.[%w_.]+)"' do
    text = text .. (tree.texts[module:gsub("%.", "/") .. ".lua"] or "")
  end
  return text
end

-- A spec may compute paths: from a list of names, or for all pages of a folder.
local function uses(text, path)
  local folder, name = path:match "^(.*/)([^/.]*)"
  if text:find(path, 1, true) then
    return true
  elseif not (folder and text:find(folder .. "[\"'%%*]")) then
    return false
  end
  return is_page(path) or text:find(name, 1, true) ~= nil
end

---What later trees repeat of an earlier release's spec. A page has its assertions itself: the output that it shows.
---@param old table  the release's tree
---@param file string  the spec
---@param later_trees table[]  whose specs are run
---@return boolean is_all
---@return string[] pages
function M.find_repeated(old, file, later_trees)
  local with_spec = {}
  for _, later in ipairs(later_trees) do
    with_spec[#with_spec + 1] = has_spec(later, old.texts[file]) and later or nil
  end
  local text, is_all, pages = with_helpers(old, old.texts[file]), with_spec[1] ~= nil, {}
  for _, path in ipairs(old.programs) do
    if uses(text, path) then
      is_all = is_all and is_in_any(old, with_spec, path)
      pages[#pages + 1] = is_page(path) and is_in_any(old, later_trees, path) and path or nil
    end
  end
  return is_all, pages
end

return M
