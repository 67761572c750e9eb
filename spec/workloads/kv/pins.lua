-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a read passes the sync of its own key"] = 32,
  ["an undone command rewrites the collections that a member has cached"] = 1,
}
