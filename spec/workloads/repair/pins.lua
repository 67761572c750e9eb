-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a leader whose slow clock sets the time"] = 4,
  ["a member with a stalled disk that reports no problem"] = 6,
}
