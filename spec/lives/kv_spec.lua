require("spec.lives.life").describe {
  name = "sharded kv with custom commands", family = "kv", size = 3, is_sharded = true,
  commands = {
    put = { "MAP.PUT" }, append = { "MAP.APPEND" }, get = { "MAP.GET" }, stored = { "GET" },
    wait = { "BLPOP", "bell", "0" }, ring = { "RPUSH", "bell" },
  },
  rules = "~* +@read +@write +@connection -del",
  backups = { "online", "continuous", "stopped" },
}
