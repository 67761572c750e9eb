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

  describe("include a plain script's unhandled error", function()
    local JOURNAL = { "sh", "-c", 'JOURNAL_STREAM=$(stat -Lc %d:%i /dev/stderr) exec "$@"', "sh" }

    for name, text in pairs {
      ["in its main chunk"] = 'error "boom"',
      ["in a callback"] = 'loop.defer(function() error "boom" end)',
      ["in a task, whatever the logger's sink"] = [[require("lunode.logger").sink = print
        require("lunode.task").spawn(error, "boom")]],
      ["after its handler is removed"] = [[assert(loop.on_error(print) == nil)
        loop.on_error(nil)
        loop.defer(function() error "boom" end)]],
      ["and its handler's"] = 'loop.on_error(function() error "boom" end) loop.defer(function() error "boom" end)',
    } do
      it(name, function()
        local file = tmp.write(tmp.dir() .. "/fails.lua", 'local loop = require "lunode.loop"\n' .. text)
        local _, _, log = lunode.run { "run", "--log-format=json", file }
        assert.matches("boom", log)
        for line in log:gmatch "[^\n]+" do
          assert.equal("error", json.decode(line).level)
        end
        _, _, log = lunode.run { "run", file, wrapper = JOURNAL }
        assert.matches("boom", log)
        assert.equal("", (log:gsub("<3>[^\n]*\n", "")))
        _, _, log = lunode.run { "run", file }
        assert.matches("^lunode: [^\n]*boom\nstack traceback:\n\t", log)
      end)
    end

    it("without the lines and the control characters that a client has put into it", function()
      local file = tmp.write(tmp.dir() .. "/quotes.lua",
        [[require("lunode.loop").defer(function() error("x\n2030-01-01T00:00:00.000Z info forged\r\27[2J", 0) end)]])
      local _, _, log = lunode.run { "run", file }
      assert.matches("lunode: x\n    2030-01-01T00:00:00.000Z info forged\\r\\x1b[2J\nstack traceback:\n\t",
        log, 1, true)
    end)

    it("unless its handler takes it", function()
      local file = tmp.write(tmp.dir() .. "/handles.lua", [[local loop = require "lunode.loop"
        loop.on_error(function() print "handled" end)
        loop.defer(error)]])
      assert.same({ 0, "handled\n", "" }, { lunode.run { "run", "--log-format=json", file } })
    end)
  end)

  it("name the signal that ends a plain script", function()
    local file = tmp.write(tmp.dir() .. "/ends.lua", [[local loop = require "lunode.loop"
      os.execute("kill " .. loop.process().pid)
      loop.timer(60, print)]])
    local code, _, log = lunode.run { "run", "--log-format=json", file }
    assert.same({ 143, { level = "info", message = "terminated by SIGTERM" } }, { code, json.decode(log) })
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
