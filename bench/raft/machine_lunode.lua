-- The custom node of bench/run machine and bench/run snapshot: a table in which each record is in two places.
local loop = require "lunode.loop"

local function add_records(state, count, time)
  for i = #state.queue + 1, #state.queue + count do
    local job = { id = "job" .. i, owner = "user" .. i % 1000, at = time, body = ("x"):rep(60) .. i }
    state.jobs[job.id], state.queue[i] = job, job
  end
end

return require("lunode.node").define { name = "bench", start = function(self)
  local raft ---@type lunode.raft.driver
  local ticked, blocked, began, waited = 0, 0, 0, 0
  local function tick()
    blocked = math.max(blocked, os.clock() - ticked)
    ticked = os.clock()
  end
  raft = self:replicate {
    forward = true,
    state = { jobs = {}, queue = {} },
    apply = function(state, command, entry)
      if command == "snapshot" then
        ticked, began = os.clock(), os.clock()
        loop.timer(0.001, tick, 0.001)
        raft:make_snapshot()
      elseif command == "write" then
        waited = os.clock() - began
      elseif command == "diverge" then
        state.is_first = self.id == "n1"
      else
        add_records(state, command, entry.time)
      end
    end,
  }
  self:serve {
    propose = function(_, command) return raft:propose(command) end,
    report = function()
      local status = raft:status()
      return {
        blocked = blocked, waited = waited, term = status.term, snapshot = status.snapshot, warning = status.warning,
      }
    end,
  }
end }
