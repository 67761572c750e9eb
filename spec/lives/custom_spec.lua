require("spec.lives.life").describe {
  name = "a custom node with a table machine", family = "custom", size = 3,
  words = { "--reload-grace", "600" }, -- a call waits through a deploy, however slow that is
  backups = { "online", "stopped" },
}
