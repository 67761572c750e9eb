-- The programs of 0.3.0 pass unedited with this binary.
local programs = require "spec.released.programs"

local FILES = programs.OLD_GUIDES .. programs.OLD_TUTORIALS .. "examples_dynamo examples_replicated_counter"

programs.describe { commit = "8d8b2fbf", files = FILES, exceptions = {
  ["docs/testing.md does what it says, in line 244"] = "the report of a simulated test also counts its faults",
  ["docs/testing.md does what it says, in line 423"] = "it compares the headings of a failure's report",
  ["docs/guide/store.md does what it says, in line 58"] = "it discards uncommitted writes, which now logs a warning",
  [programs.OPERATIONS_PAGE] = programs.DUMP,
  [programs.CLUSTER_PAGE] = programs.RECOVER,
} }
