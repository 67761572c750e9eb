-- Follows a page as a reader does: its scripts become files, and its commands run one after the other in one shell.

local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local M = {}

local BIN = lunode.bin:gsub("/[^/]*$", "")

-- An election, which a busy machine can cause at any time, fails a verification or a rebuild. A reader would repeat it.
local PRELUDE = [[
trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT
retry() { until output=$("$@"); do lunode cluster wait; done; echo "$output"; }
]]

---Moves a page's ports to a loopback address that nothing else uses.
---@return string text, string host
function M.on_own_address(text)
  local host = ("127.%d.%d.%d"):format(loop.random(1, 254), loop.random(1, 254), loop.random(1, 254))
  return text:gsub("127%.0%.0%.1", host), host
end

---Fails unless each block succeeds, and prints what the page shows.
function M.follow(name, dir)
  local text, host = M.on_own_address(assert(tmp.read(name)))
  text = text:gsub("\n(lunode cluster verify)", "\nretry %1"):gsub("\n(lunode cluster rebuild)", "\nretry %1")
  text = text:gsub("\nredis%-cli", "%0 --no-raw -h " .. host) -- as on a terminal
  local script, commands = { PRELUDE }, {}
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
    assert(mark == "\1", ("the block in line %d has failed: %s"):format(block.line, err))
  end
end

return M
