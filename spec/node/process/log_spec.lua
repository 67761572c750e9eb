-- What the command line writes of the log: text or JSON, and levels for systemd's journal.

local json = require "lunode.json"
local lunode = require "spec.support.lunode"
local tmp = require "lunode.test.tmp"

describe("messages of the log", function()
  local script

  setup(function()
    script = tmp.write(tmp.dir() .. "/talks.lua", [[
      local logger = require "lunode.logger"
      logger.warn("%s is %s", "caf\u{e9}", "\27[2J\"full\"")
      logger.traceback "no\nstack traceback:"
    ]])
  end)

  local STAMP = "%d+%-%d%d%-%d%dT%d%d:%d%d:%d%d%.%d%d%dZ"

  it("are text, with time and level", function()
    local _, _, text = lunode.run { "run", script }
    assert.is_truthy(text:find("^" .. STAMP .. ' warn caf\u{e9} is \\x1b%[2J"full"\n' .. STAMP .. " error no\n"), text)
  end)

  it("are JSON for programs, a line each", function()
    for _, words in ipairs {
      { "run", "--log-format", "json", script }, { "run", script, env = { LUNODE_LOG_FORMAT = "json" } },
    } do
      local _, _, text = lunode.run(words)
      local first, second = text:match "^([^\n]*)\n([^\n]*)\n$"
      first, second = json.decode(first), json.decode(second)
      assert.is_truthy(first.time:find("^" .. STAMP .. "$"))
      assert.same({ "warn", 'caf\u{e9} is \\x1b[2J"full"' }, { first.level, first.message })
      assert.same({ "error", "no\n    stack traceback:" }, { second.level, second.message })
    end
  end)

  it("have their levels where the journal takes them, and only there", function()
    local _, _, text = lunode.run {
      "run", script, wrapper = { "sh", "-c", 'JOURNAL_STREAM=$(stat -Lc %d:%i /dev/stderr) exec "$@"', "sh" },
    }
    assert.equal('<4>caf\u{e9} is \\x1b[2J"full"\n<3>no\n<3>    stack traceback:\n', text)
    _, _, text = lunode.run { "run", script, env = { JOURNAL_STREAM = "9:1" } }
    assert.is_truthy(text:find("^" .. STAMP))
  end)

  it("of a node are in the form that its option says", function()
    local node = lunode.kv { "--log-format=json" }
    assert.equal(0, node:stop())
    local message = json.decode(node.process:stderr():match "[^\n]+")
    assert.equal("SIGTERM: finishing requests in progress, then shutting down", message.message)
  end)

  it("have no other form", function()
    assert.same({ 2, "", 'lunode: --log-format: "xml" is not acceptable; give text or json\n' },
      { lunode.run { "run", "--log-format=xml", script } })
  end)
end)
