-- examples/jobs.lua under every kind of fault: each job is done once, or is a dead letter in the end.
local mailbox = require "spec.support.mailbox"
local service = require "lunode.service"

sim_it("examples/jobs.lua loses no job, and does none twice", { seeds = 1, full = 100 }, function(world)
  local addresses, acked, done, dead = service.simulate(world, "examples/jobs.lua"), {}, 0, 0
  for _ = 1, 2 do -- the workers start first, and block until there is a job
    mailbox.spawn(world, addresses, function(jobs)
      while done + dead < 30 do
        local job = jobs:claim("mail", 2, 5)
        if job and job.payload % 3 > 0 and jobs:ack(job.id) then -- the other jobs fail each time
          assert(not acked[job.payload], "a job was acknowledged twice")
          acked[job.payload], done = true, done + 1
        end
        dead = math.max(dead, assert(jobs:stats "mail").dead)
      end
    end)
  end
  mailbox.spawn(world, addresses, function(jobs, task)
    for i = 1, 30 do
      repeat
        local id, err = jobs:enqueue("mail", i)
        assert(id or err.code == "ENOSPC", err)
        task.sleep(0.3)
      until id
    end
  end)
  world:explore { duration = 20, nodes = { "n1", "n2", "n3" } }
  world:eventually("each job has ended", function() return done + dead >= 30 end, 380)
  assert.is_true(done + dead == 30 and dead >= 10, ("%d done, %d dead letters"):format(done, dead))
end)
