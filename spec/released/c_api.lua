-- The C interface that a set of headers declares, one item a line. c.txt has the items of all releases, each after the
-- version in which it appeared and the last soname that has it in this form. To record a release or a new soname:
--
--   lunode run spec/released/c_api.lua VERSION SONAME PREFIX/include/lunode/*.h

local process = require "lunode.test.process"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"

local M = {}

local PATH = "spec/released/c.txt"

-- Splits at the commas outside of parentheses.
local function split(list)
  local parts = {}
  for part in list:gsub("%b()", function(inner) return (inner:gsub(",", "\0")) end):gmatch "[^,]+" do
    parts[#parts + 1] = part:gsub("%z", ","):match "^%s*(.-)%s*$"
  end
  return parts
end

---Compiles `body` after the headers.
---@return integer code, string out, string err
function M.compile(headers, body, ...)
  local words, includes = { "gcc", "-std=gnu11" }, {}
  for i, header in ipairs(headers) do
    includes[i] = ('#include "%s"\n'):format(header:match "[^/]*$")
    words[#words + 1] = "-I" .. header:match "^(.*)/"
  end
  words[#words + 1] = tmp.write(tmp.dir() .. "/program.c", table.concat(includes) .. body)
  return process.run(table.move({ ... }, 1, select("#", ...), #words + 1, words))
end

---@param headers string[]  paths
---@return string[] items  sorted
function M.list(headers)
  local prototypes, items = tmp.dir() .. "/prototypes", {}
  assert(M.compile(headers, "", "-fsyntax-only", "-aux-info", prototypes) == 0)
  for linkage, result, name, parameters in tmp.read(prototypes):gmatch "%*/ (%l+) ([^\n(]-) ?(ln_[%w_]+) (%b());" do
    local types = split(parameters:sub(2, -2))
    for i, text in ipairs(linkage == "static" and types or {}) do -- a definition has the parameters' names
      types[i] = text == "void" and text or text:gsub(" ?[%w_]+$", "")
    end
    items[("function %s(%s) %s"):format(name, table.concat(types, ", "), result)] = true
  end
  local text = select(2, M.compile(headers, "", "-E", "-P")):gsub("%s+", " ")
  for name, body in text:gmatch "struct (ln_[%w_]+) (%b{})" do
    items[("struct %s %s"):format(name, body)] = true
  end
  for declaration in text:gmatch "typedef ([^;{]-%(%*ln_[^;]*);" do
    items["typedef " .. declaration] = true
  end
  for body in text:gmatch "enum ?[%w_]* ?{ ?(LN_.-)}" do
    local previous = "the start"
    for _, constant in ipairs(split(body)) do
      if constant ~= "" then
        items["constant " .. constant .. (constant:find "=" and "" or " after " .. previous)] = true
        previous = constant:match "^%S+"
      end
    end
  end
  return sorted.keys(items)
end

---A program that calls each function, and names each constant and field, as one written for these items would.
---@param items string[]
---@return string source
function M.program(items)
  local lines = { "void use(void *p) {" }
  for _, item in ipairs(items) do
    local name, parameters = item:match "^function ([%w_]+)(%b())"
    local arguments = {}
    for _, text in ipairs(name and split(parameters:sub(2, -2)) or {}) do
      arguments[#arguments + 1] = text ~= "void" and text ~= "..." and ("*(__typeof__(%s) *)p"):format(text) or nil
    end
    local use = name and ("%s(%s)"):format(name, table.concat(arguments, ", ")) or item:match "^constant (%S+)"
    lines[#lines + 1] = use and ("(void)%s;"):format(use)
    local struct, body = item:match "^(struct [%w_]+) {(.*)}"
    body = (body or ""):gsub("%b{}", ""):gsub("%b[]", ""):gsub("%(%*([%w_]+)%)%b()", "%1"):gsub(" ?: ?%d+", "")
    for field in body:gmatch "([%w_]+)[;,]" do
      lines[#lines + 1] = ("(void)((%s *)p)->%s;"):format(struct, field)
    end
  end
  return table.concat(lines, "\n") .. "\n}\nint main(void) { return 0; }\n"
end

---@return table<string, { version: string, soname: string }>  by item
function M.released()
  local released = {}
  for line in io.lines(PATH) do
    local version, soname, item = line:match "^(%S+) (%d+) (.*)$"
    released[item] = { version = version, soname = soname }
  end
  return released
end

local function record(version, soname, ...)
  local released = M.released()
  for _, item in ipairs(M.list { ... }) do
    released[item] = { version = released[item] and released[item].version or version, soname = soname }
  end
  local list <close> = assert(io.open(PATH, "w"))
  for _, item in ipairs(sorted.keys(released)) do
    list:write(("%s %s %s\n"):format(released[item].version, released[item].soname, item))
  end
end

if arg and arg[0]:find "c_api%.lua$" then
  record(table.unpack(arg))
  require("lunode.test.cleanup").end_file()
end

return M
