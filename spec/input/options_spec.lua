-- Options that nobody reads are slips of the hand: whatever takes options refuses them at the caller's line, and names
-- the nearest. Both worlds say the same.

local in_task = require "spec.support.in_task"
local kit = require "spec.contract.kit"
local misuse = require "spec.support.misuse"

local function nothing() end

kit.describe("a misspelt option", function(world)
  local client, server = world.tcp_client, world.tcp_server

  it("is refused, with the nearest one, by connections and servers", function()
    misuse("unknown option 'on_en'; did you mean on_end?", function() client.connect("::1", 1, { on_en = nothing }) end)
    misuse("did you mean connect_timeout?", function() client.connect("::1", 1, { conect_timeout = 1 }) end)
    misuse("did you mean max_connections?", function() server.listen("::1", 0, { max_connection = 1 }) end)
    misuse("did you mean interval?", function() client.connect("::1", 1, { keepalive = { intervall = 1 } }) end)
    misuse("did you mean max_message?", function() client.connect("::1", 1, { max_mesage = 1 }) end)
  end)

  it("is refused, with the nearest one, by stores and logs", function()
    local rows <close> = assert(world.store.open(nil, { engine = "memory" }))
    misuse("unknown option 'engin'; did you mean engine?", function() world.store.open("d", { engin = "memory" }) end)
    misuse("did you mean segment_size?", function() world.log.open("d", { segmentsize = 4096 }) end)
    misuse("unknown option 'revers'; did you mean reverse?", function() rows:scan("a", "b", { revers = true }) end)
    misuse("unknown option 'x'; expected one of create, memory, segment_size",
      function() world.log.open("d", { x = 1 }) end)
  end)
end)

describe("a misspelt option", function()
  it("is refused, with the nearest one, by Lua modules", function()
    local driver, replica = require "lunode.raft.driver", require "lunode.replica"
    local kv, repl, rpc = require "lunode.kv", require "lunode.repl", require "lunode.rpc"
    local history, sim, task = require "lunode.sim.history", require "lunode.sim", require "lunode.task"
    local cluster = { lisen = "x" }
    misuse("driver.open: unknown option 'formt'; did you mean format?", function() driver.open { formt = 1 } end)
    misuse("driver.open: store: unknown option 'cash'", function() driver.open { store = { cash = 1 } } end)
    misuse("repl.listen: unknown option 'trn'; did you mean turn?", function() repl.listen("x", {}, { trn = 1 }) end)
    misuse("replica.open: unknown option 'snc'; did you mean sync?", function() replica.open { snc = "no" } end)
    misuse("kv.start: unknown option prot; did you mean port?", function() kv.start { dir = "x", prot = 1 } end)
    misuse("cluster.lisen; did you mean listen?", function() kv.start { dir = "x", id = "a", cluster = cluster } end)
    misuse("rpc.serve: unknown option 'queu'; did you mean queue?", function() rpc.serve("x:0", {}, { queu = 1 }) end)
    misuse("rpc.peer: unknown option 'backof'; did you mean backoff?", function() rpc.peer("x:1", { backof = 1 }) end)
    misuse("did you mean seed?", function() sim.new { sede = 3 } end)
    misuse("world:trace: unknown option 'lats'; did you mean last?", function() sim.new():trace { lats = 3 } end)
    misuse("history.new: unknown option 'wrld'; did you mean world?", function() history.new { wrld = {} } end)
    misuse("did you mean steps?", function() history.new():check("register", { stesp = 3 }) end)
    in_task(function()
      misuse("did you mean nodelay?", function() task.connect("::1", 1, { nodely = true }) end)
      local peer <close> = rpc.peer "127.0.0.1:1"
      misuse("peer:call: unknown option 'time'; did you mean timeout?", function() peer:call("x", {}, { time = 1 }) end)
    end)
  end)
end)
