-- The programs of 0.9.0 pass unedited with this binary.
local programs = require "spec.released.programs"

local FILES = [[
  docs/guide docs/readme docs/testing_guide docs/cluster_guide docs/rpc_guide docs/service_guide docs/repl_tutorial
  docs/guide_clients
  examples/beanstalkd examples/broker examples/cluster examples/contacts examples/dynamo examples/elastic_cache
  examples/events examples/examples examples/flags examples/gossip examples/jobs examples/machines examples/nats
  examples/orders examples/primary_backup examples/relay examples/replicated_counter examples/replicated_log
  examples/services examples/simulated examples/webchat
  examples/glomers/broadcast examples/glomers/counter examples/glomers/log examples/glomers/transactions
  examples/glomers/unique_ids
  workloads/pipelines http/client http/server bindings/protocol/json bindings/protocol/msgpack redis/redis rpc/rpc
  task/task node/custom/custom node/custom/store node/custom/forwarding raft/driver/table_machine
  service/tables/tables test/both test/helpers
  bindings/codec/compress date jwt http/client_identity http/middleware http/proxy node/readiness sim/valid_tests
]]

programs.describe { commit = "7bbc7216", files = FILES, exceptions = {
  [programs.FAILED_TASK] = programs.ADDRESS,
  ["answers a conditional GET with the ETag and the Vary of its 200"] = "it expects a POST to run although its "
    .. "If-None-Match has the current ETag, which the handler now gets in the form that it has returned",
} }
