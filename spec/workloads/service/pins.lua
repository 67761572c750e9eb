-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a new index that lacks the last record of each step of the migration"] = 3,
}
