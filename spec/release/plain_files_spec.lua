local plain_files = require "lunode.release.plain_files"
local sorted = require "lunode.sorted"
local text_file = require "lunode.util.text_file"
local tmp = require "lunode.test.tmp"

local FILES = { "a.lua", "b.lua", "unused.lua", "handlers/get.lua", "lib/c.lua", "rules/fee.lua", "secret.txt" }

-- Returns the modules and the files in the release of a script, and its name.
local function pack(text)
  local dir = tmp.dir()
  assert(os.execute(("cd %q && mkdir handlers lib rules"):format(dir)))
  for _, path in ipairs(FILES) do
    tmp.write(dir .. "/" .. path, path == "a.lua" and 'return require "b"' or "return 1")
  end
  local path = tmp.write(dir .. "/node.lua", text)
  local _, find = text_file.script(path)
  local release = assert(plain_files.pack(path, text, find, function() return {} end))
  return table.concat(sorted.keys(release.modules), " ") .. "; " .. table.concat(sorted.keys(release.files), " "),
    release.name
end

describe("the release of a member's own files", function()
  for text, expected in pairs {
    ['require "a" require "lunode.task" require "pl.tablex" require("lunode.file").read "secret.txt"'] = "a b; ",
    ['require("handlers." .. name)'] = "handlers.get; ",
    ['for _, name in ipairs { "b" } do require(name) end'] = "b; ",
    ['package.path = dir .. "/lib/?.lua;" .. package.path require "c"'] = "; lib/c.lua",
    ['dofile "rules/fee.lua"'] = "; rules/fee.lua",
    ['dofile(dir .. "/rules/" .. name)'] = "; rules/fee.lua",
    ['dofile(("%s/rules/%s.lua"):format(dir, name))'] = "; rules/fee.lua",
    ['dofile(("%s/rules/fee.lua"):format(dir))'] = "; rules/fee.lua",
    ['print "unused.lua" -- require "unused"'] = "; ",
  } do
    it("has the Lua files that the code may load: " .. text, function()
      assert.equal(expected, (pack(text)))
    end)
  end

  it("names its data files with the remedy, for members that do not agree on it", function()
    local release = { is_own = true, files = { ["rules/fee.lua"] = "", ["zone.txt"] = "" } }
    assert.matches("reads zone.txt, .*absolute path", plain_files.describe_data(release))
  end)

  it("has the same name in another directory", function()
    assert.equal(select(2, pack 'require "a"'), select(2, pack 'require "a"'))
  end)
end)
