-- Counters on three nodes, available while two of them are running: a custom state machine, replicated by Raft.
--
--   lunode up examples/replicated_counter.lua
--
-- Clients call `add` with a name and a number, or `get` with a name, over RPC. Any member answers `get`; on a follower,
-- `add` fails with ENOTLEADER, unless you add `forward = true` to the machine.
local node = require "lunode.node"

local function start(self)
  local counters = {}

  local raft = self:replicate {
    version = 1, -- raise it if a reload changes `apply`, and keep the old behaviour for a lower `entry.version`
    state = counters, -- lunode saves and restores this table; only `apply` may change it
    apply = function(state, add) -- `add` was validated before it was proposed, so this cannot raise
      state[add.name] = (state[add.name] or 0) + add.n
      return state[add.name]
    end,
  }

  self:serve { -- Raft's errors reach the caller unchanged, because they say whether the addition may have been applied
    add = function(_, name, n)
      assert(type(name) == "string" and math.type(n) == "integer", "add needs a name and an integer")
      return raft:propose { name = name, n = n }
    end,
    get = function(_, name) return assert(raft:read()) and counters[name] or 0 end,
  }
end

return node.define { name = "counters", start = start }
