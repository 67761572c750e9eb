-- A test of an earlier release is left out only if a later tree repeats it.

local changes = require "spec.released.changes"
local data = require "spec.support.data"
local tmp = require "lunode.test.tmp"

local FILES = {
  ["README.md"] = "",
  ["examples/echo.lua"] = "print(...)\n",
  ["examples/other.lua"] = "print(2)\n",
  ["docs/guide/one.md"] = "Prose.\n\n```sh\necho 1\n```\n\n```text\n1\n```\n",
  ["docs/guide/two.md"] = "```sh\nlunode run examples/other.lua\n```\n",
  ["spec/echo_spec.lua"] = 'it("echoes", function()\n  assert(run "examples/echo.lua" == "")\nend)\n',
  ["spec/guide_spec.lua"] = 'it("runs", function()\n  follow("docs/guide/" .. name)\nend)\n',
}

local function tree(changed)
  local dir = tmp.dir()
  data.sh("cd %s && mkdir -p examples docs/guide spec/moved", dir)
  for _, files in ipairs { FILES, changed } do
    for path, text in pairs(files) do
      tmp.write(dir .. "/" .. path, text)
    end
  end
  return changes.tree(dir)
end

local function repeated(file, changed)
  return { changes.find_repeated(tree {}, file, { tree(changed) }) }
end

describe("an earlier spec of an example", function()
  local FILE = "spec/echo_spec.lua"

  it("is repeated by one that has moved and has more tests, whatever other examples do", function()
    assert.same({ true, {} }, repeated(FILE, {
      [FILE] = "", ["spec/moved/echo_spec.lua"] = FILES[FILE] .. 'it("does more", run)\n', ["examples/other.lua"] = "",
    }))
  end)

  it("runs if its example or an assertion has changed", function()
    assert.same({ false, {} }, repeated(FILE, { ["examples/echo.lua"] = "print(1, ...)\n" }))
    assert.same({ false, {} }, repeated(FILE, { [FILE] = FILES[FILE]:gsub(' == ""', "") }))
  end)
end)

describe("an earlier page", function()
  local FILE, ONE, TWO = "spec/guide_spec.lua", "docs/guide/one.md", "docs/guide/two.md"

  it("is repeated by one with other prose", function()
    assert.same({ true, { ONE, TWO } }, repeated(FILE, { [ONE] = FILES[ONE]:gsub("Prose", "Other prose") }))
  end)

  it("runs if its output, or an example that it runs, has changed", function()
    assert.same({ false, { TWO } }, repeated(FILE, { [ONE] = FILES[ONE]:gsub("text\n1", "text\n2") }))
    assert.same({ false, { ONE } }, repeated(FILE, { ["examples/other.lua"] = "" }))
  end)
end)
