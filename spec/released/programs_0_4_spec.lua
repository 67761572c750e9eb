-- The programs of 0.4.0 pass unedited with this binary.
local programs = require "spec.released.programs"

local FILES = programs.OLD_GUIDES .. programs.OLD_TUTORIALS .. [[
  service/guide_clients examples_flags examples_replicated_counter node/forwarding
]]

programs.describe { commit = "b12de32b", files = FILES, exceptions = {
  ["the second tutorial does what it says"] = programs.SEED,
  [programs.CLUSTER_PAGE] = "it recovers a killed member without waiting until it has exited, as later pages do",
} }
