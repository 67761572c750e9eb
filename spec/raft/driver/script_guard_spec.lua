-- A bare driver whose script is edited between two processes.
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"

local SCRIPT = [[
local at, state = "127.0.0.1:%d", { balance = 0 }
local raft = assert(require("lunode.raft.driver").open {
  id = "n1", cluster = "till", dir = "data", listen = at, members = { n1 = at }, election_timeout = 0.1,
  machine = { state = state, apply = function(_, amount) state.balance = state.balance + amount - %s end },
})
require("lunode.task").spawn(function(count, ending)
  repeat until raft:read()
  for _ = 1, count do raft:propose(100) end
  while ending == "saved" and raft:status().snapshot < 3 do require("lunode.task").sleep(0.01) end
  print(state.balance)
  if ending then os.exit(0) end
  raft:close()
end, tonumber(arg[1]), arg[2])
]]

describe("an edit of a bare driver's `apply`", function()
  local dir, port

  local function run(fee, ...)
    tmp.write(dir .. "/till.lua", SCRIPT:format(port, fee))
    local _, out, err = lunode.run { "run", "till.lua", cwd = dir, ... }
    return out .. err
  end

  before_each(function()
    dir, port = tmp.dir(), ports.free()
  end)

  it("gets only new entries after `close`", function()
    assert.matches("^198\n", run(1, "2"))
    assert.matches("^296\n", run(2, "1"))
  end)

  it("is refused after a crash, until the earlier script has saved its entries", function()
    assert.matches("^198\n", run(1, "2", "crash"))
    assert.matches("till.lua has changed.*run the earlier script once", run(2, "0"))
    assert.matches("^198\n", run(1, "0", "saved"))
    assert.matches("^296\n", run(2, "1"))
  end)

  it("may correct an error", function()
    assert.matches("apply has failed", run("nil", "1", "crash"))
    assert.matches("^99\n", run(1, "0"))
  end)
end)
