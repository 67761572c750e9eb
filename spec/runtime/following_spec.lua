-- How long a node retains its log for several continuous backups.

sim_it("the log is retained for a backup that has left, until its hold ends", { seeds = { 1 } }, function(world)
  world:node("a", function()
    local following, task = require "lunode.runtime.following", require "lunode.task"
    local log = { first = function() return 1 end, read = function() return { {} } end }
    local source = { log = function() return log end, last = function() return 9 end }
    function source.retain(index, seconds)
      print(("%d for %.0f h"):format(index, seconds / 3600))
    end
    local slow, fast = { conn = {} }, { conn = {}, send = error } -- `follow` ends at its first chunk
    task.spawn(function()
      following.retain(source, fast, 9)
      following.retain(source, slow, 2)
      slow.conn.closed = true
      for _ = 1, 2 do
        task.sleep(3 * 3600)
        pcall(following.follow, source, fast, 9, "")
      end
    end)
  end)
  world:run(7 * 3600)
  assert.equal("9 for 4 h\n2 for 4 h\n2 for 1 h\n9 for 0 h\n", world:get("a"):output())
end)
