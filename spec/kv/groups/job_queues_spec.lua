-- The workers of job queues, against three groups of real processes.

local libraries = require "spec.support.libraries"
local topologies = require "spec.support.topologies"

describe("a worker takes the jobs of two queues in their order, and waits for both:", function()
  for _, case in ipairs { { "RQ", "rq_two_queues.py", "rq" }, { "Sidekiq", "sidekiq_two_queues.rb", "sidekiq" } } do
    it(case[1], function()
      local program, why = libraries.program(case[2], case[3])
      if not program then
        return pending(why)
      end
      local deployment = topologies.start "cross-slot"
      program:start(deployment.nodes[2].host, deployment.nodes[2].port)
      program:finish()
      deployment:stop()
    end)
  end
end)
