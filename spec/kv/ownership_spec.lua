-- Who may write the state of a kv node and of its sessions, and who may ask for the topology, read from the source
-- files. The checks rely on the convention that these objects are called `node` and `session`.
local process = require "lunode.test.process"
local sorted = require "lunode.sorted"
local tmp = require "lunode.test.tmp"

-- The files in which `self` is the object. The constructor's initial values are no writes.
local CLASSES = { node = "kv.lua", session = "path/session.lua" }

-- The dispatcher sets it when a command arrives, and the executor when one runs that has waited.
local SHARED = { ["session.command"] = "path/dispatch.lua path/executor.lua" }

-- They report on the deployment: INFO, WAIT, RAFT TRACE.
local ADMINISTRATIVE = { ["commands/info.lua"] = true, ["commands/server.lua"] = true, ["commands/trace.lua"] = true }

local function read_sources()
  local _, paths = process.run { "find", "scripts/lunode/kv", "scripts/lunode/kv.lua", "-name", "*.lua" }
  local sources = {}
  for path in paths:gmatch "[^\n]+" do
    sources[path:match "^scripts/lunode/kv/(.*)" or "kv.lua"] = assert(tmp.read(path)):gsub("%-%-[^\n]*", "")
  end
  return sources
end

-- The fields of `object` that the code assigns, as a set.
local function assigned(code, object)
  local fields = {}
  code = code:gsub("\nlocal function new_node%(.-\nend", ""):gsub("\nfunction M%.new%(.-\nend", function(body)
    return object == "self" and "" or body
  end)
  for line in code:gmatch "[^\n]+" do
    local targets = line:match "^%s*function ([%w_.]+)" or line:match "^%s*([%w_.,%[%] ]-) =[^=]" or ""
    for field in (targets .. ","):gmatch("%f[%w_]" .. object .. "%.([%w_]+),") do
      fields[field] = true
    end
  end
  return fields
end

local function asks_for_topology(code)
  return code:gsub('require[ (]"[^"]*"', ""):find "%.is_replicated%f[^%w_]" or code:find "%.is_sharded%f[^%w_]"
    or code:find "node%.cluster%f[^%w_]" or code:find "node%.groups%f[^%w_]" or code:find "executor%.groups%f[^%w_]"
    or code:find "db%.groups%f[^%w_]"
end

describe("the state of a kv node", function()
  local sources = read_sources()

  it("counts as written by every form of assignment, and not by a read", function()
    local code = "x, ctx.node.a, node.b = 1\nfunction node.c() end\nnode.d.e = node.f\nif node.g == 1 then end"
    assert.same({ a = true, b = true, c = true }, assigned(code, "node"))
  end)

  for _, object in ipairs(sorted.keys(CLASSES)) do
    it(("has one writing module for each field of a %s"):format(object), function()
      local writers, shared = {}, {}
      for _, path in ipairs(sorted.keys(sources)) do
        local fields = assigned(sources[path], object)
        for field in pairs(path == CLASSES[object] and assigned(sources[path], "self") or {}) do
          fields[field] = true
        end
        for field in pairs(fields) do
          local name = object .. "." .. field
          writers[name] = writers[name] and writers[name] .. " " .. path or path
        end
      end
      assert.is_true(#sorted.keys(writers) > 20)
      for name, paths in pairs(writers) do
        shared[name] = paths:find " " and paths ~= SHARED[name] and paths or nil
      end
      assert.same({}, shared)
    end)
  end

  it("does not show the topology to data commands", function()
    local asking = {}
    for path, code in pairs(sources) do
      asking[path] = (path:find "^commands/" or path:find "^custom/") and asks_for_topology(code) and true or nil
    end
    assert.same(ADMINISTRATIVE, asking)
  end)
end)
