-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["refused files that keep their commands"] = 1,
  ["replaced files that keep their timers"] = 1,
}
