-- The guide's pages about services: the scripts are put into files, the commands run one after the other in
-- one shell, and print what the page says.

local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local BIN = lunode.bin:gsub("/[^/]*$", "")

for _, name in ipairs {
  "docs/guide/service.md", "docs/guide/etcd.md", "docs/guide/watch.md", "docs/guide/workflows.md",
  "docs/guide/deploy.md", "docs/guide/sends.md", "docs/guide/tables.md", "docs/guide/node.md",
  "docs/guide/listeners.md", "docs/guide/migration.md", "docs/guide/up.md", "docs/guide/tutorial.md",
  "docs/guide/operations.md",
} do
  describe(name, function()
    it("does what it says", function()
      -- Its ports, on an address of this machine that nobody else uses.
      local loop = require "lunode.loop"
      local host = ("127.%d.%d.%d"):format(loop.random(1, 254), loop.random(1, 254), loop.random(1, 254))
      local text = assert(tmp.read(name)):gsub("127%.0%.0%.1", host)
      local dir, script, expected = tmp.dir(), { "trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT" }, {}
      for _, block in ipairs(page.blocks(text)) do
        if block.kind == "lua" then
          tmp.write(dir .. "/" .. block.code:match "^%-%- ([%w_]+%.lua)\n", block.code)
        else
          script[#script + 1], expected[#expected + 1] = block.code, page.expected(block)
        end
      end
      local path = BIN .. ":" .. os.getenv "PATH"
      local words = { "sh", "-eu", "-c", table.concat(script, "\n"), cwd = dir, env = { PATH = path }, seconds = 100 }
      local _, out = process.run(words)
      assert.equal(table.concat(expected), out)
    end)
  end)
end
