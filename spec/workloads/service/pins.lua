-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a call that gets the time of a slow operation before it"] = 14,
  ["a call that runs again after a snapshot has replaced the log"] = 406,
  ["a diverged member that leads and serves"] = 214,
  ["a member with an older copy of its disk that never catches up"] = 803,
  ["a member without the code that leads"] = 1050,
  ["a new index that lacks the last record of each step of the migration"] = 9,
  ["an aborted read that runs again with the arguments that it has changed"] = 106,
  ["an expiry that a watch misses while its slot moves"] = 651,
}
