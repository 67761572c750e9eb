-- service_tarantool.lua HOST:PORT DIRECTORY: the same counters as procedures of Tarantool, synced before each reply.
-- luacheck: globals box add get
---@diagnostic disable: undefined-global, lowercase-global
box.cfg { listen = arg[1], work_dir = arg[2], wal_mode = "fsync", log_level = 3, checkpoint_interval = 0 }
local counters = box.schema.space.create("counters", { if_not_exists = true })
counters:create_index("key", { parts = { 1, "string" }, if_not_exists = true })
box.schema.user.grant("guest", "read,write,execute", "universe", nil, { if_not_exists = true })

-- After a restart, Tarantool 2.6 appends to its last log file without O_SYNC. A checkpoint makes it start a new file.
counters:replace { "started", 0 }
box.snapshot()

function add(key)
  local row = counters:get(key)
  local count = (row and row[2] or 0) + 1
  counters:replace { key, count }
  return count
end

function get(key)
  local row = counters:get(key)
  return row and row[2] or 0
end

print("listening on " .. arg[1])
io.stdout:flush()
