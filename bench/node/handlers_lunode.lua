-- The custom node of bench/run pipeline and idle: SET in a replicated store, with or without batches.
local msgpack = require "lunode.msgpack"
local node = require "lunode.node"
local resp = require "lunode.resp"
local task = require "lunode.task"

local function start(self)
  local rows
  local raft = self:replicate {
    attach = function(store) rows = store return true end,
    apply = function(entry)
      for _, command in ipairs(msgpack.decode(entry.payload)) do rows:put(command[2], command[3]) end
      return true
    end,
  }
  local function write(payload)
    local ok, err = raft:propose(payload)
    if ok then return resp.OK end
    assert(err and err.code == "EREFUSED", err) -- a burst exceeds the limit on uncommitted data
    task.sleep(0.05)
    return write(payload)
  end
  local function handle(_, commands)
    local reply = commands[1][1] == "SET" and write(msgpack.encode(commands))
      or commands[1][1] == "leads" and raft:status().role == "leader" and "yes" or resp.error "ERR no"
    for i = 1, #commands do commands[i] = reply end
    return commands
  end
  self:listen {
    decoder = "resp",
    on_message = self.settings.batch > 1 and task.handler(handle, { batch = self.settings.batch })
      or task.handler(function(conn, ...) return handle(conn, { { ... } })[1] end),
  }
end

return node.define { name = "handlers", settings = { batch = 1 }, start = start }
