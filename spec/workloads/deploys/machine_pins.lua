-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a reload that does not save the state"] = 1,
}
