local listeners = require "listeners"

return require("lunode.node").define {
  name = "downloads",
  settings = { port = 7100, streaming = { type = "port", default = 7200 } },
  start = function(self)
    self:serve { body = listeners.body }
    self:listen("port", { decoder = "line", on_message = listeners.body })
    self:listen("streaming", listeners.streaming())
    listeners.open()
  end,
}
