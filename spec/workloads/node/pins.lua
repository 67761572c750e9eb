-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a backup without the writes that are only in the log"] = 6,
  ["a deadlock of nested calls, when a receiver limits its running handlers"] = 1,
  ["a reloaded state machine that does not get its store"] = 10,
  ["a timer that a running handler sets again after a reload"] = 9,
  ["output that precedes its sync, when a before_sleep hook syncs the store"] = 10,
}
