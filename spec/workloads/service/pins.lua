-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a call that gets the time of a slow operation before it"] = 14,
  ["a call that runs again after a snapshot has replaced the log"] = 923,
  ["a diverged member that leads and serves"] = 447,
  ["a member with an older copy of its disk that never catches up"] = 858,
  ["a member without the code that leads"] = 1050,
  ["a new index that lacks the last record of each step of the migration"] = 198,
  ["an aborted read that runs again with the arguments that it has changed"] = 406,
  ["an expiry that a watch misses while its slot moves"] = 651,
}
