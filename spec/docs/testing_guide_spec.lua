-- The pages on testing and the reference's examples. Each page runs in one directory:
-- ```lua that begins with `-- name.lua` becomes that file,
-- other ```lua is run and prints what stands behind `-->` or in the ```text after it; so does ```sh its ```text.

local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local TREE = lunode.bin:gsub("/bin/[^/]*$", "")

local PAGES = {
  "docs/testing.md", "docs/guide/simulation.md", "docs/guide/faults.md", "docs/guide/histories.md",
}
for module in tmp.read("docs/reference-examples.txt"):gmatch "\n# (lunode%S+)" do
  PAGES[#PAGES + 1] = "docs/reference/" .. module .. ".md"
end

for _, name in ipairs(PAGES) do
  describe(name, function()
    local text = assert(tmp.read(name))
    local blocks, dir = page.blocks(text), nil
    assert(#blocks > 0, "the page has no example")

    setup(function()
      dir = tmp.dir()
      local quoted = tmp.quote(dir)
      local root = (assert(io.popen("pwd -P")):read("l"))
      assert(os.execute(("ln -s %s/examples %s/examples"):format(tmp.quote(root), quoted)))
      for _, block in ipairs(blocks) do
        local file = block.code:match("^%-%- ([%w_]+%.lua)\n")
        if file then
          tmp.write(dir .. "/" .. file, block.code)
        end
      end
    end)

    for _, block in ipairs(blocks) do
      if not block.code:find("^%-%- [%w_]+%.lua\n") then
        it(("does what it says, in line %d"):format(block.line), function()
          assert.is_true(page.expected(block) ~= "", "it does not say what it prints")
          local code, out, err
          if block.kind == "lua" then
            local file = tmp.write(("%s/line_%d.lua"):format(dir, block.line), block.code)
            code, out, err = lunode.run { "run", file, cwd = dir, seconds = 55 }
          else
            local words = { "sh", "-eu", "-c", block.code, cwd = dir, seconds = 55 }
            words.env = { -- as a reader runs it
              LUNODE_TEST_TIMES = dir .. "/times", LUNODE_FULL = false, PATH = TREE .. "/bin:" .. os.getenv "PATH",
            }
            code, out, err = process.run(words)
          end
          page.assert_output(block, out .. err)
          assert.equal(out:find("[1-9]%d* failed\n$") and 1 or 0, code)
        end)
      end
    end
  end)
end
