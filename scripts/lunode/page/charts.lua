-- Which metrics the page draws, in its order. A chart is there where one of its metrics is.
--
-- A line is a metric, its name in the chart, and what of it: nothing for a gauge, or for a counter, which is drawn as a
-- rate; of a histogram its "mean", its "sum" as a rate, or a share as in 0.99: the bound that so many did not exceed.
-- Last, a metric that is drawn in its place where there is one.

---@class lunode.page.chart
---@field title string
---@field unit ""|"/s"|"s"|"B"|"B/s"|"%"
---@field lines table[]

---@type lunode.page.chart[]
return {
  { title = "Commands", unit = "/s", lines = {
    { "redis_commands_processed_total", "run" }, { "redis_errors_total", "failed" },
  } },
  { title = "Command latency", unit = "s", lines = {
    { "lunode_command_seconds", "p99", 0.99 }, { "lunode_command_seconds", "p50", 0.5 },
  } },
  { title = "Service calls", unit = "/s", lines = {
    { "lunode_service_calls_total", "total" }, { "lunode_service_calls_failed_total", "failed" },
    { "lunode_service_calls_refused_total", "rejected" },
  } },
  { title = "Clients", unit = "", lines = {
    { "redis_connected_clients", "connected" }, { "redis_blocked_clients", "blocked" },
  } },
  { title = "Network", unit = "B/s", lines = {
    { "redis_net_output_bytes_total", "out" }, { "redis_net_input_bytes_total", "in" },
  } },
  { title = "Keys", unit = "", lines = { { "redis_db_keys", "all" }, { "redis_db_keys_expiring", "with TTL" } } },
  { title = "Lookups", unit = "/s", lines = {
    { "redis_keyspace_hits_total", "found" }, { "redis_keyspace_misses_total", "not found" },
  } },
  { title = "CPU", unit = "%", lines = {
    { "process_cpu_seconds_total", "all threads" }, { "lunode_loop_turn_seconds", "event loop busy", "sum" },
  } },
  { title = "Event loop (mean)", unit = "s", lines = {
    { "lunode_loop_turn_seconds", "iteration", "mean" }, { "lunode_loop_lag_seconds", "timer delay", "mean" },
  } },
  { title = "Memory", unit = "B", lines = {
    { "process_resident_memory_bytes", "resident" }, { "redis_memory_used_bytes", "used" },
    { "lunode_lua_memory_bytes", "Lua", nil, "redis_memory_used_bytes" },
  } },
  { title = "Disk", unit = "B", lines = { { "lunode_store_bytes", "store" }, { "lunode_log_bytes", "log" } } },
  { title = "Log sync latency", unit = "s", lines = { { "lunode_log_last_sync_seconds", "last sync" } } },
  { title = "Replication lag", unit = "", lines = { { "lunode_raft_peer_lag_entries", "entries, all followers" } } },
}
