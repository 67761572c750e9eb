-- Only raft/ reads a driver's state, as the source files show. The checks rely on the convention that a driver is
-- called `driver` or `node.cluster`, and on field names that nothing else has.
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local RELEASED = { id = true, store = true, applied = true, time = true, closed = true, failed = true }
local NO_STATE = { open = true, LATER = true, try_reading = true }
local DRIVERS = { "%f[%w_]driver%.([%w_]+)", "%f[%w_]driver%(%)%.([%w_]+)", "node%.cluster%.([%w_]+)" }
local DISTINCTIVE = { "core", "storage", "transport", "applied_term", "applied_format", "lacks", "founding" }

-- They format the replies of remote members.
local REMOTE = { ["cli/cluster_table.lua"] = true }

local function violations(source)
  local code, found = source:gsub("%-%-[^\n]*", ""), {}
  found[1] = code:match 'role%(?%)? [=~]= "leader"'
  code = code:gsub('"[^"\n]*"', "")
  for _, pattern in ipairs(DRIVERS) do
    for field in code:gmatch(pattern) do
      found[#found + 1] = not (RELEASED[field] or NO_STATE[field]) and field or nil
    end
  end
  for _, field in ipairs(DISTINCTIVE) do
    found[#found + 1] = code:match("[%w_)]%.(" .. field .. ")[.:]")
  end
  return found
end

describe("the state of a Raft driver", function()
  it("counts as read through a field, an alias or a test of the role, and not through a method", function()
    assert.same({ "options" }, violations "local secret = self.driver.options.secret")
    assert.same({ "health" }, violations "return place:driver().health")
    assert.same({ "core" }, violations "local member = node.cluster; return member.core.term")
    assert.same({ 'role ~= "leader"' }, violations 'if status.role ~= "leader" then end')
    assert.same({}, violations 'require "lunode.raft.core"; return driver:term(), node.cluster.id -- driver.core')
  end)

  it("is not read outside raft/", function()
    local _, paths = process.run { "find", "scripts/lunode", "-name", "*.lua" }
    local found, count = {}, 0
    for path in paths:gmatch "scripts/lunode/([^\n]+)" do
      if not (path:find "^raft/" or path:find "^sim/" or REMOTE[path]) then
        local list = violations(assert(tmp.read("scripts/lunode/" .. path)))
        found[path], count = list[1] and table.concat(list, " "), count + 1
      end
    end
    assert.is_true(count > 300)
    assert.same({}, found)
  end)
end)
