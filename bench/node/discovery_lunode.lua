-- A member of bench/node/discovery. Without a seed, it has the fixed list of --cluster-init.
local loop = require "lunode.loop"

return require("lunode.node").define {
  name = "bench",
  settings = { seed = "" },
  start = function(self)
    if self.settings.seed ~= "" then
      self.peers:discover("bench", { self.settings.seed })
    end
    self.peers:serve {}
    self:serve { usage = function()
      local process = loop.process()
      return { cpu = process.user + process.system, at = loop.clock(), connected = #self.peers:connected() }
    end }
  end,
}
