-- Broadcast of strings. Each member sends its clients' messages to the others, in batches, until they confirm them.
local task = require "lunode.task"

return require("lunode.node").define { name = "broadcast", settings = { interval = 0.5 }, start = function(self)
  local all, own, known = {}, {}, {}
  local function learn(message, is_own)
    if known[message] then return end
    known[message], all[#all + 1], own[#own + 1] = true, message, is_own and message or nil
    self.store:put(message, is_own)
  end
  for message, is_own in self.store:scan_prefix "" do learn(message, is_own) end

  self.peers:serve { gossip = function(_, batch) for _, message in ipairs(batch) do learn(message, false) end end }
  self:serve { broadcast = function(_, message) learn(message, true) end, read = function() return all end }

  for _, id in ipairs(self.members) do
    task.supervise(function()
      local confirmed = 0
      while id ~= self.id do
        task.sleep(self.settings.interval)
        local batch = table.move(own, confirmed + 1, #own, 1, {})
        if batch[1] and not select(2, self.peers:call(id, "gossip", { batch })) then confirmed = confirmed + #batch end
      end
    end)
  end
end }
