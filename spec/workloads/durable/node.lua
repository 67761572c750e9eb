-- The durability workload's server as a custom node.

local app = require "app"

return require("lunode.node").define { name = "durable", start = function(self) app.serve(self.store, self) end }
