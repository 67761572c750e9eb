-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a leader whose slow clock sets the time"] = 4,
  ["a log that is cut short and passes as a torn write"] = 23,
  ["a member that follows a leader which contradicts its committed entries"] = 33,
  ["a member with a stalled disk that reports no problem"] = 6,
  ["a repair from a leader that nobody has compared"] = 38,
  ["an outdated member that trusts a majority of earlier voters"] = 113,
  ["an outdated member that waits for removed voters"] = 12,
}
