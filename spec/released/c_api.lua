-- The C interface that a set of headers declares, one item a line. c.txt has the soname of the last release, and then
-- its items. To record a release:
--
--   lunode run spec/released/c_api.lua SONAME PREFIX/include/lunode/*.h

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
---@param is_removed fun(name: string): boolean  for the functions and fields that it leaves out
---@return string source
function M.program(items, is_removed)
  local lines = { "void use(void *p) {" }
  for _, item in ipairs(items) do
    local name, parameters = item:match "^function ([%w_]+)(%b())"
    local arguments = {}
    for _, text in ipairs(name and split(parameters:sub(2, -2)) or {}) do
      arguments[#arguments + 1] = text ~= "void" and text ~= "..." and ("*(__typeof__(%s) *)p"):format(text) or nil
    end
    local use = name and ("%s(%s)"):format(name, table.concat(arguments, ", ")) or item:match "^constant (%S+)"
    if use and not is_removed(name or use) then
      lines[#lines + 1] = ("(void)%s;"):format(use)
    end
    local struct, body = item:match "^(struct [%w_]+) {(.*)}"
    body = (body or ""):gsub("%b{}", ""):gsub("%b[]", ""):gsub("%(%*([%w_]+)%)%b()", "%1"):gsub(" ?: ?%d+", "")
    for field in body:gmatch "([%w_]+)[;,]" do
      if not is_removed(field) then
        lines[#lines + 1] = ("(void)((%s *)p)->%s;"):format(struct, field)
      end
    end
  end
  return table.concat(lines, "\n") .. "\n}\nint main(void) { return 0; }\n"
end

---@return string[] items  of the last release
---@return integer soname
function M.released()
  local next_line, items = io.lines(PATH), {}
  local soname = tonumber(next_line())
  for line in next_line do
    items[#items + 1] = line
  end
  return items, soname
end

local function record(soname, ...)
  tmp.write(PATH, ("%s\n%s\n"):format(soname, table.concat(M.list { ... }, "\n")))
end

if arg and arg[0]:find "c_api%.lua$" then
  record(table.unpack(arg))
  require("lunode.test.cleanup").end_file()
end

return M
