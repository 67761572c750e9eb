-- Reads the source once before anything is written, so that an import that cannot succeed leaves the node unchanged.

local files = require "lunode.command.files"
local sorted = require "lunode.sorted"

local M = {}

---Raises an error if the dump is corrupt, or has values of modules. The error names each of their types.
---@param read fun(sink: lunode.import.sink)
function M.run(read)
  local counts, examples = {}, {}
  local ok, err = pcall(read, {
    key = function(database, key, _, value)
      if value.type == "unsupported" then
        local name = assert(value.text)
        counts[name] = (counts[name] or 0) + 1
        examples[name] = examples[name] or ("%q in database %d"):format(key:sub(1, 100), database)
      end
    end,
    library = function() end,
    strings = function() end,
  })
  local types = {}
  for i, name in ipairs(sorted.keys(counts)) do
    types[i] = ("%s (%s, such as %s)"):format(name, files.count(counts[name], "key"), examples[name])
  end
  local problems = { not ok and tostring(err) or nil }
  if types[1] then
    problems[#problems + 1] = ("module types are not supported: %s; delete those keys in the source"):format(
      table.concat(types, ", "))
  end
  if problems[1] then
    error(table.concat(problems, "; ") .. "; nothing was written to the node", 0)
  end
end

return M
