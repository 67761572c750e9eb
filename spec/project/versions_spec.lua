-- Knowledge of lunode's versions stays in a few files, so that ending the support of one is a small change.

local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

-- Patterns of paths. compatibility.lua may name only the oldest version that is accepted.
local ALLOWED = { "^scripts/lunode/migrations/", "^scripts/lunode/version%.lua$", "^scripts/lunode/kv/formats%.lua$" }
local CONSTANT = { path = "scripts/lunode/util/compatibility.lua", line = '^M%.OLDEST = "[%d.]+"$' }

-- The versions of Redis, Lua and most libraries do not start with 0, and IP addresses have four parts.
local PATTERNS = {
  "%f[%d.]0%.[1-9]%d*%.%d+%.?%f[^%d.]",
  "%f[%a][Ll]unode v?0%.[1-9]", "%f[%a][Rr]elease v?0%.[1-9]", "%f[%a][Vv]ersion v?0%.[1-9]",
  "%a_0_[1-9]%d?%f[^%w]",
}

local function names_version(line)
  for _, pattern in ipairs(PATTERNS) do
    if line:find(pattern) then
      return true
    end
  end
  return false
end

local function is_allowed(path, line)
  for _, pattern in ipairs(ALLOWED) do
    if path:find(pattern) then
      return true
    end
  end
  return path == CONSTANT.path and line:find(CONSTANT.line) ~= nil
end

describe("a version of lunode", function()
  it("is recognized in code and in comments, and told from other numbers", function()
    for _, line in ipairs {
      "-- as in 0.10.0.", 'since = "0.1.0",', "/* lunode 0.9 */", "-- Release 0.3 reads it", "has_member_before_0_7()",
    } do
      assert.is_true(names_version(line), line)
    end
    for _, line in ipairs { "0.0.0.0:80", "10.0.1.2", "0.1.2.3", "Redis 7.0.15", "about 0.1 s", "version=0.0.4" } do
      assert.is_false(names_version(line), line)
    end
  end)

  it("is named only by migrations/, version.lua, kv's table of formats and the oldest accepted version", function()
    local _, paths = process.run {
      "find", "core", "bindings", "scripts", "-type", "f", "-regex", [[.*\.\(c\|h\|lua\|js\|css\|html\)]],
    }
    local found, allowed = {}, 0
    for path in paths:gmatch "[^\n]+" do
      for line in assert(tmp.read(path)):gmatch "[^\n]+" do
        if line:find "0[._]" and names_version(line) then
          if is_allowed(path, line) then
            allowed = allowed + 1
          else
            found[#found + 1] = path .. ": " .. line
          end
        end
      end
    end
    assert.equal("", table.concat(found, "\n"))
    assert.is_true(allowed > 0, "no source file was read")
  end)
end)
