-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a call that gets the time of a slow operation before it"] = 14,
  ["a call that runs again after a snapshot has replaced the log"] = 313,
  ["a diverged member that leads and serves"] = 2776,
  ["a member with an older copy of its disk that never catches up"] = 709,
  ["a member without the code that leads"] = 3184,
  ["a new index that lacks the last record of each step of the migration"] = 3,
  ["an aborted read that runs again with the arguments that it has changed"] = 17517,
  ["an expiry that a watch misses while its slot moves"] = 651,
}
