-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a failed write of the release that counts as a commit"] = 16,
  ["a lost command that blocks later deploys"] = 77,
  ["a release that is not checked"] = 37,
  ["a release that lists the member's disk"] = 1,
  ["a restart that reads the member's files"] = 1,
  ["a stuck migration that exits with 0"] = 2,
  ["an old script that runs with the new modules"] = 1,
  ["members that keep a release to themselves"] = 15,
}
