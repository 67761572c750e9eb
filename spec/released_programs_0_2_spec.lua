-- The programs of 0.2.0 pass unedited with this binary.
local programs = require "spec.released.programs"

programs.describe { commit = "42858d0a", files = programs.FILES_OF_0_2, exceptions = {
  [programs.OPERATIONS_PAGE] = programs.DUMP,
  [programs.CLUSTER_PAGE] = programs.RECOVER,
  ["the README has a fault injection test that passes, and fails with a short timeout"] = programs.SEED,
} }
