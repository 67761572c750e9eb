-- The guide's pages that start nodes: the scripts are put into files, the commands run one after the other in
-- one shell, and print what the page says.

local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local BIN = lunode.bin:gsub("/[^/]*$", "")

-- An election, which a busy machine can cause at any time, fails a verification or a rebuild. A reader would repeat it.
local PRELUDE = [[
trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT
retry() { until output=$("$@"); do lunode cluster wait; done; echo "$output"; }
]]

for _, name in ipairs {
  "docs/guide/service.md", "docs/guide/etcd.md", "docs/guide/watch.md", "docs/guide/workflows.md",
  "docs/guide/deploy.md", "docs/guide/sends.md", "docs/guide/tables.md", "docs/guide/node.md",
  "docs/guide/listeners.md", "docs/guide/migration.md", "docs/guide/up.md", "docs/guide/tutorial.md",
  "docs/guide/operations.md", "docs/guide/repair.md", "docs/guide/replication.md", "docs/guide/clients.md",
  "docs/guide/import.md", "docs/guide/security.md",
} do
  describe(name, function()
    it("does what it says", function()
      -- Its ports, on an address of this machine that nobody else uses.
      local loop = require "lunode.loop"
      local host = ("127.%d.%d.%d"):format(loop.random(1, 254), loop.random(1, 254), loop.random(1, 254))
      local text = assert(tmp.read(name)):gsub("127%.0%.0%.1", host)
      text = text:gsub("\n(lunode cluster verify)", "\nretry %1"):gsub("\n(lunode cluster rebuild)", "\nretry %1")
      text = text:gsub("\nredis%-cli", "%0 --no-raw -h " .. host) -- as on a terminal
      local dir, script, commands = tmp.dir(), { PRELUDE }, {}
      for _, block in ipairs(page.blocks(text)) do
        if block.kind == "lua" then
          tmp.write(dir .. "/" .. block.code:match "^%-%- ([%w_]+%.lua)\n", block.code)
        else
          script[#script + 1], commands[#commands + 1] = block.code .. "printf '\\001'", block
        end
      end
      local path = BIN .. ":" .. os.getenv "PATH"
      local words = { "sh", "-eu", "-c", table.concat(script, "\n"), cwd = dir, env = { PATH = path }, seconds = 100 }
      local _, out, err = process.run(words)
      local outputs = out:gmatch "([^\1]*)(\1?)"
      for _, block in ipairs(commands) do
        local output, mark = outputs()
        page.assert_output(block, output or "", err)
        assert.equal("\1", mark, ("the block in line %d has failed: %s"):format(block.line, err))
      end
    end)
  end)
end
