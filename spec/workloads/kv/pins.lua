-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["an undone command rewrites the collections that a member has cached"] = 1,
}
