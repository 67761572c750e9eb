-- A seed that finds each bug. LUNODE_REPIN=1 rewrites this file: see ../common.lua.
return {
  ["a dropped field that cannot be written back"] = 1,
  ["a dry run that does not run migrate_row"] = 1,
  ["a new setting that older code refuses"] = 1,
  ["a prefix bound that misses ids with 0xFF"] = 2,
  ["a refused deploy that the members keep offering"] = 4,
  ["a reload that does not wait for the other members"] = 5,
  ["a reload that ignores a module that is required in a function"] = 1,
  ["a renamed setting that older code loses"] = 4,
  ["a retyped field that keeps its index"] = 6,
  ["a step of migrate that runs again"] = 2,
}
