require("spec.lives.life").describe {
  name = "a service that speaks the Redis protocol", family = "service", size = 3,
  commands = { put = { "SET" } },
  rules = "~* +@read +@write -map.del",
  backups = { "continuous", "online", "stopped" },
}
