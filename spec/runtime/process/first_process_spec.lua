-- As process 1 of a container, for which the kernel ignores the signals that have their default action.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local UNSHARE = { "unshare", "--map-current-user", "--pid", "--fork", "--kill-child" }

-- The namespace's only processes are the script and the shell that it starts.
local RAISE = 'assert(require("lunode.loop").process().pid == 1) io.popen "kill -%s 1"\n'

describe("process 1", function()
  for name, text in pairs {
    ["a plain script that waits"] = 'require("lunode.loop").timer(600, print)',
    ["a plain script that computes"] = "while true do end",
    ["a node during its start"] = [[return require("lunode.node").define { name = "n", start = function()
      io.popen("sleep 600"):close()
    end }]],
  } do
    for signal, code in pairs { TERM = 143, INT = 130 } do
      it(("ends at SIG%s as %s"):format(signal, name), function()
        if process.run { UNSHARE[1], UNSHARE[2], UNSHARE[3], UNSHARE[4], "true" } ~= 0 then
          return pending "no PID namespace can be made here"
        end
        local dir = tmp.dir()
        local file = tmp.write(dir .. "/app.lua", RAISE:format(signal) .. text)
        local exit_code, _, log = lunode.run { "run", file, cwd = dir, wrapper = UNSHARE }
        assert.same({ code, ("lunode: terminated by SIG%s\n"):format(signal) }, { exit_code, log })
      end)
    end
  end
end)
