-- The programs of 0.2.0 pass unedited with this binary.
local programs = require "spec.released.programs"

local FILES = programs.OLD_GUIDES .. [[
  examples_flags examples_gossip examples_jobs examples_orders examples_primary_backup examples_replicated_counter
  examples_services examples_webchat http/server
]]

programs.describe { commit = "42858d0a", files = FILES, exceptions = {
  [programs.OPERATIONS_PAGE] = programs.DUMP,
  [programs.CLUSTER_PAGE] = programs.RECOVER,
  ["the README has a fault injection test that passes, and fails with a short timeout"] = programs.SEED,
} }
