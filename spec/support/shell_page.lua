-- Follows a page as a reader does: its scripts become files, and its commands run one after the other in one shell.

local body = require "lunode.test.body"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local BIN = lunode.bin:gsub("/[^/]*$", "")

-- On a busy machine, an election or a timeout can fail any request to a cluster. A reader would repeat these commands,
-- which are safe to repeat. Only the output of the last attempt counts.
local REPEATABLE = {
  "lunode cluster status", "lunode cluster groups", "lunode cluster verify", "lunode cluster rebuild",
  "lunode cluster remove ", "lunode cluster backup", "redis%-cli [^\n]* [gs]et greeting", "curl [^\n]*/readyz",
  "lunode repl %-e 'peer%b():add%(", "lunode repl %-e 'peer%b():read%(", "lunode repl %-e 'peer%b():balance%(",
  "lunode attach [^\n]*:quorum%(", "openssl s_client",
}

-- The exit code is 0 for an error reply in redis-cli, and for a status in which a member has missed an election.
local RETRY = [[
retry() (
  for attempt in $(seq 30); do
    code=0
    "$@" >retry.out 2>retry.err || code=$?
    [ $code != 0 ] || grep -qE 'CLUSTERDOWN|LOADING|TRYAGAIN|UNKNOWN|^n. reports |candidate ' retry.out || break
    sleep 0.5
  done
  cat retry.out
  cat retry.err >&2
  exit $code
)
]]

---Makes a page's shell script repeat the commands that an election can fail.
function M.with_retries(script)
  for _, command in ipairs(REPEATABLE) do
    script = script:gsub("\n(" .. command .. ")", "\nretry %1")
  end
  return RETRY .. script
end

---Moves a page's ports to a loopback address that nothing else uses.
---@return string text, string host
function M.on_own_address(text)
  local host = ("127.%d.%d.%d"):format(loop.random(1, 254), loop.random(1, 254), loop.random(1, 254))
  return text:gsub("127%.0%.0%.1", host), host
end

---As `process.run`, but new output restarts the time limit, so that a long page has as much time for each block.
function M.run(options)
  local shell = process.start(options)
  while shell:is_alive() do
    local printed = shell:stdout()
    body.extend()
    wait.till_final(function() return shell:stdout() ~= printed or not shell:is_alive() end, 100,
      "the output after:\n" .. printed)
  end
  return shell:wait(), shell:stdout(), shell:stderr()
end

---Fails unless each block succeeds, and prints what the page shows.
function M.follow(name, dir)
  local text, host = M.on_own_address(assert(tmp.read(name)))
  text = text:gsub("\nredis%-cli", "%0 --no-raw -h " .. host) -- as on a terminal
  local script, commands = { "trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT" }, {}
  for _, block in ipairs(page.blocks(text)) do
    if block.kind == "lua" then
      local file = dir .. "/" .. block.code:match "^%-%- ([%w_/]+%.lua)\n"
      assert(require("lunode.util.fs").make_directories(file:match "^(.*)/"))
      tmp.write(file, block.code)
    else
      script[#script + 1], commands[#commands + 1] = block.code .. "printf '\\001'", block
    end
  end
  local path = BIN .. ":" .. os.getenv "PATH"
  local _, out, err = M.run { "sh", "-eu", "-c", M.with_retries(table.concat(script, "\n")), cwd = dir,
    env = { PATH = path, LUNODE_FULL = false } }
  local outputs = out:gmatch "([^\1]*)(\1?)"
  for _, block in ipairs(commands) do
    local output, mark = outputs()
    page.assert_output(block, output or "", err)
    assert(mark == "\1", ("the block in line %d has failed: %s"):format(block.line, err))
  end
end

return M
