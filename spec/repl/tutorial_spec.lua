-- docs/guide/incidents.md, tutorial-node.md, and its short version in the README: each ```console block is typed into a
-- shell on a terminal of its own. The lines that the page shows must appear in that order; `…` stands for anything.
-- The seed and its faults must match too: if a change of timing moves them, copy the new ones into both pages.

local body = require "lunode.test.body"
local loop = require "lunode.loop"
local lunode = require "spec.support.lunode"
local terminal = require "spec.support.terminal"
local tmp = require "lunode.test.tmp"

local function has_lines(output, wanted)
  local i = 1
  for line in output:gmatch "[^\n]+" do
    i = wanted[i] and line:find("^" .. wanted[i]:gsub("%p", "%%%0"):gsub("…", ".*") .. "$") and i + 1 or i
  end
  return i > #wanted
end

local function type_block(dir, block)
  local steps = {}
  for line in block:gmatch "[^\n]+" do
    local input = line:match "^%$ (.*)" or line:match "^%w+> (.*)"
    if input then
      steps[#steps + 1] = { line = line, input = input }
    else
      table.insert(steps[#steps], line)
    end
  end
  local t = terminal.start { "sh", cwd = dir, columns = 200, env = {
    PS1 = "$ ", ENV = false, PATH = lunode.bin:gsub("/[^/]*$", ":") .. os.getenv "PATH", LUNODE_FULL = false,
    LUNODE_TEST_TIMES = dir .. "/times",
  } }
  t:wait "$"
  for _, step in ipairs(steps) do
    body.extend()
    t:run(step.input)
    local output = t:wait(function(screen)
      local rest = screen:match("^.*" .. step.line:gsub("%p", "%%%0") .. "(\n.*)$")
      return rest and (rest:find "\n%w*[$>]\n$" or step.input:find "^lunode up" and has_lines(rest, step)) and rest
    end, 120)
    assert.is_true(has_lines(output, step), step.line .. output)
  end
  return t
end

-- A Lua block without a file name replaces the definitions of its functions in register.lua.
local function write_block(dir, block)
  local name = block:match "^%-%- ([%w_]+%.lua)\n"
  if name then
    return tmp.write(dir .. "/" .. name, block)
  end
  local script = tmp.read(dir .. "/register.lua")
  for line, head in block:gmatch "(( *local function %w+)[^\n]*)" do
    assert.matches(head, script)
    script = script:gsub(head .. "[^\n]*", line)
  end
  tmp.write(dir .. "/register.lua", script)
end

local function follow(page)
  local host = ("127.%d.%d.%d"):format(loop.random(1, 254), loop.random(1, 254), loop.random(1, 254))
  local dir, cluster = tmp.dir(), nil
  for kind, block in page:gsub("127%.0%.0%.1", host):gmatch "```(%a+)\n(.-)```" do
    if kind == "lua" then
      write_block(dir, block)
    else
      local t = type_block(dir, block)
      cluster = block:find "^%$ lunode up" and t or cluster
    end
  end
  cluster:key "C-c"
  cluster:wait(function(screen) return screen:find "%$\n$" end, 60)
end

describe("the guide to incidents", function()
  it("does what it says, apart from times and measurements", function()
    local page = assert(tmp.read "docs/guide/incidents.md")
    follow((page:gsub("```console.-```", function(block)
      return (block:gsub("\n%d[%d +:.-]*", "\n…"):gsub("[%d.]+ ms", "… ms"):gsub("  +", "…"))
    end)))
  end)
end)

describe("the second tutorial", function()
  local page = assert(tmp.read "docs/guide/tutorial-node.md")

  it("does what it says", function()
    follow(page)
  end)

  it("is what the README quotes", function()
    local section = assert(tmp.read "README.md"):match "\n## Write, break and debug a cluster node\n(.-)\n## "
    local count = 0
    for block in section:gmatch "```%a+\n(.-)```" do
      for line in block:gmatch "[^\n]+" do
        count = count + 1
        assert.is_truthy(line:find "^ *%-%- …" or page:find("\n" .. line .. "\n", 1, true), line)
      end
    end
    assert.is_true(count > 20)
  end)
end)
