-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a backup without the writes that are only in the log"] = 6,
  ["a deadlock of nested calls, when a receiver limits its running handlers"] = 3,
  ["a reload that takes a snapshot while the driver reads another"] = 98,
  ["a reloaded state machine that does not get its store"] = 64,
  ["a restart that applies old entries with new code"] = 6,
  ["a timer that a running handler sets again after a reload"] = 3,
  ["output that precedes its sync, when a before_sleep hook syncs the store"] = 9,
}
