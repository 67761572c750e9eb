-- The programs of 0.8.0 pass unedited with this binary.
local programs = require "spec.released.programs"

local FILES = [[
  docs/guide docs/readme docs/testing_guide docs/cluster_guide docs/rpc_guide docs/service_guide docs/repl_tutorial
  docs/guide_clients
  examples/beanstalkd examples/broker examples/cluster examples/contacts examples/dynamo examples/elastic_cache
  examples/examples examples/flags examples/gossip examples/jobs examples/machines examples/nats examples/orders
  examples/primary_backup examples/relay examples/replicated_counter examples/replicated_log examples/services
  examples/simulated examples/webchat
  examples/glomers/broadcast examples/glomers/counter examples/glomers/log examples/glomers/transactions
  examples/glomers/unique_ids
  workloads/pipelines http/client http/server bindings/protocol/json bindings/protocol/msgpack redis/redis rpc/rpc
  task/task node/custom/custom node/custom/store node/custom/forwarding raft/driver/table_machine
  service/tables/tables test/both test/helpers
]]

programs.describe { commit = "ba864f04", files = FILES, exceptions = {
  [programs.ECHO_CLIENT] = programs.PEER,
  [programs.FAILED_TASK] = programs.ADDRESS,
  ["in the simulator, echo_client tells why it cannot connect, and that it lost its server"] = programs.PEER,
} }
