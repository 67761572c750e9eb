-- The direction of `require` between the layers of docs/architecture.md, read from the source files.
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

-- From the top down. A module may require its own layer and those below. All other modules (the I/O modules and small
-- utilities) form the lowest layer.
local LAYERS = {
  "cli test",
  "kv service",
  "groups",
  "node acl",
  "raft replica",
  "metrics page repl",
  "rpc http redis etcd socket file process crypto sim",
  "task wall_clock",
}
local SIBLINGS = { kv = "service", service = "kv" }

local depth = setmetatable({}, { __index = function()
  return #LAYERS + 1
end })
for i, layer in ipairs(LAYERS) do
  for name in layer:gmatch "%S+" do
    depth[name] = i
  end
end

-- The modules that a file of the package `own` requires and must not, also inside functions.
local function violations(own, source)
  local found, code = {}, source:gsub("%f[^\n\0]%s*%-%-[^\n]*", "")
  for package, rest in code:gmatch "require[%s(,]*[\"']lunode%.([%w_]+)([%w_.]*)" do
    if depth[package] < depth[own] or package == SIBLINGS[own] then
      found[#found + 1] = package .. rest
    end
  end
  return found
end

describe("the layers", function()
  it("are violated by a require that goes up or between kv and service, however it is written", function()
    assert.same({ "kv.keys" }, violations("node", 'local keys = require "lunode.kv.keys"'))
    assert.same({ "service." }, violations("kv", 'return require("lunode.service." .. name).x'))
    assert.same({ "task" }, violations("sorted", "pcall(require, 'lunode.task')"))
    assert.same({}, violations("kv", 'require "lunode.node.backup"\n--   require "lunode.cli"'))
  end)

  it("are respected by every module", function()
    local _, paths = process.run { "find", "scripts/lunode", "-name", "*.lua" }
    local found, packages = {}, {}
    for path in paths:gmatch "[^\n]+" do
      local own = path:match "^scripts/lunode/([%w_]+)"
      packages[own] = true
      for _, name in ipairs(violations(own, assert(tmp.read(path)))) do
        found[#found + 1] = ("%s requires lunode.%s"):format(path, name)
      end
    end
    assert.equal("", table.concat(found, "\n"))
    for name in pairs(depth) do
      assert(packages[name], "there is no module lunode." .. name)
    end
  end)
end)
