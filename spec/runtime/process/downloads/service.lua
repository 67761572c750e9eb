local listeners = require "listeners"

return require("lunode.service").define {
  name = "downloads",
  settings = { port = 7100 },
  read = { body = function() return listeners.body() end },
  protocol = { port = "port", decoder = "line", request = listeners.body },
  serve = listeners.open,
}
