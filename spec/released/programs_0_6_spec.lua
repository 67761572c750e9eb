-- The programs of 0.6.0 pass unedited with this binary.
local programs = require "spec.released.programs"

local FILES = programs.OLD_GUIDES .. programs.OLD_TUTORIALS .. [[
  service/guide_clients
  examples examples_cluster examples_contacts examples_dynamo examples_flags examples_gossip examples_jobs examples_more
  examples_orders examples_primary_backup examples_relay examples_replicated_counter examples_services examples_webchat
  examples_beanstalkd examples_machines
  glomers/broadcast glomers/counter glomers/log glomers/transactions glomers/unique_ids
  workloads/pipelines http/client http/server json msgpack redis rpc task
  node/custom node/custom_store node/forwarding node/replicated_log service/tables test/both test/helpers
]]

programs.describe { commit = "ea1a502e", files = FILES, exceptions = {
  [programs.ECHO_CLIENT] = programs.PEER,
  [programs.FAILED_TASK] = programs.ADDRESS,
} }
