-- The programs of 0.4.0 pass unedited with this binary.
local programs = require "spec.released.programs"

programs.describe { commit = "b12de32b", files = programs.FILES_OF_0_4, exceptions = {
  ["the second tutorial does what it says"] = programs.SEED,
} }
