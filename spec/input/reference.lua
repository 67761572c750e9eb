-- The functions and types of docs/reference, for specs that must cover all of them.

local tmp = require "lunode.test.tmp"

local M = {
  functions = {}, -- { id = "node.store:put" or "rpc.peer", owner, name, is_method, params = { { name, type }, … } }
  by_id = {},
  fields = {}, -- by the name of a type: { { name, type }, … }
}

local parents = {}

for module in tmp.read "docs/reference/README.md":gmatch "%(lunode%.([%w_.]*)%.md%)" do
  local class, last = module, nil
  for line in tmp.read("docs/reference/lunode." .. module .. ".md"):gsub("\n  ", " "):gmatch "[^\n]+" do
    local separator, name, names = line:match "^### `[%w_]+([.:])([%w_]+)%((.*)%)`"
    local param, param_type = line:match "^%- `([%w_]+)%??` %[?`(.-)`"
    local field, field_type = line:match "^| `([%w_]+)%??` *| %[?`(.-)`"
    class = line:match "^## lunode%.([%w_.]+)" or class
    M.fields[class] = M.fields[class] or {}
    parents[class] = line:match "^It also has the fields of %[`lunode%.(.-)`" or parents[class]
    if name then
      local owner = separator == ":" and class or module
      last = { id = owner .. separator .. name, owner = owner, name = name, is_method = separator == ":", params = {} }
      for word in names:gmatch "[^,? ]+" do
        last.params[word] = { name = word, type = "" }
        table.insert(last.params, last.params[word])
      end
      table.insert(M.functions, last)
      M.by_id[last.id] = last
    elseif param and last and last.params[param] then
      last.params[param].type = param_type
    elseif field then
      table.insert(M.fields[class], { name = field, type = field_type })
    end
  end
end

---The fields of a type, with those that it inherits.
function M.fields_of(type_name)
  local all, class = {}, type_name:match "lunode%.([%w_.]+)"
  while M.fields[class] do
    table.move(M.fields[class], 1, #M.fields[class], #all + 1, all)
    class = parents[class]
  end
  return all
end

function M.set(words)
  local found = {}
  for word in words:gmatch "%S+" do
    found[word] = true
  end
  return found
end

function M.values(map)
  local list = {}
  for _, value in pairs(map) do
    list[#list + 1] = value
  end
  return list
end

return M
