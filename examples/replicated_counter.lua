-- Counters on three nodes, available while two of them are running: a custom state machine, replicated by Raft.
--
--   lunode up examples/replicated_counter.lua
--
-- Clients call `add` with a name and a number, or `get` with a name, over RPC. Any member answers `get`; on a follower,
-- `add` fails with ENOTLEADER, unless you add `forward = true` to the machine.
local msgpack = require "lunode.msgpack"
local node = require "lunode.node"

local function start(self)
  local state = self.state
  state.counters = state.counters or {}

  local raft = self:replicate {
    version = 1, -- raise it when `apply` changes, and keep the old behaviour for a lower `entry.version`
    apply = function(entry)
      local add = msgpack.decode(entry.payload) -- validated before it was proposed, so this cannot raise
      state.counters[add.name] = (state.counters[add.name] or 0) + add.n
      return state.counters[add.name]
    end,
    snapshot = function() return msgpack.encode(state.counters) end,
    restore = function(pieces)
      local list = {}
      for piece in pieces do list[#list + 1] = piece end
      state.counters = msgpack.decode(table.concat(list))
    end,
  }

  self:serve { -- Raft's errors reach the caller unchanged, because they say whether the addition may have been applied
    add = function(_, name, n)
      assert(type(name) == "string" and math.type(n) == "integer", "add needs a name and an integer")
      return raft:propose(msgpack.encode { name = name, n = n })
    end,
    get = function(_, name) return assert(raft:read()) and state.counters[name] or 0 end,
  }
end

return node.define { name = "counters", start = start }
