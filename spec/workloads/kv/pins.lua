-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a member takes a read error for a command's outcome, and skips the write"] = 386,
  ["a sorted set that a range command empties leaves its rank rows behind"] = 99,
  ["a stream stores the first id that a read has cached"] = 26,
  ["an undone command rewrites the collections that a member has cached"] = 1,
}
