-- The programs of 0.5.0 pass unedited with this binary.
local programs = require "spec.released.programs"

local FILES = programs.OLD_GUIDES .. programs.OLD_TUTORIALS .. [[
  service/guide_clients examples examples_replicated_counter workloads/pipelines
]]

programs.describe { commit = "5804374b", files = FILES, exceptions = {
  [programs.ECHO_CLIENT] = programs.PEER,
  ["docs/guide/kv.md does what it says, in line 80"] = "`lunode reload` also says on standard error what has changed",
  ["docs/guide/replication.md does what it says"] =
    "`lunode cluster rebuild` compares first, and leaves a member alone that agrees with the majority",
} }
