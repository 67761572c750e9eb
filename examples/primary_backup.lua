-- One value on two nodes: the primary has each operation confirmed by the backup, which takes over when the primary
-- stops responding. docs/guide/histories.md shows how a partition breaks this, and how the witness prevents it.
--
--   lunode up examples/primary_backup.lua --members 2     n1 is the primary, n2 the backup
--   lunode up examples/primary_backup.lua --members 3     n3 is the witness
--
-- Clients call `write` with a value and `read` over RPC; after ENOTPRIMARY they try the other node. The value is kept
-- in memory, so a node that has died must not be restarted while the other one is running.
local loop = require "lunode.loop"
local node = require "lunode.node"
local task = require "lunode.task"

local CALL = { timeout = 0.4 } -- seconds that the primary waits for the backup
local SILENCE = 1 -- after which the backup no longer waits for the primary

local function start(self)
  local peers, primary, backup, witness = self.peers, table.unpack(self.members)
  assert(backup, "this node needs two or three members")
  self.state.pair = self.state.pair or {
    role = self.id == primary and "primary" or self.id == backup and "backup" or "witness",
    value = "", version = 0, -- what both nodes have, or the surviving one
    issued = 0, -- the last version that we have given to a write
    alone = false, -- once true, the other node is ignored permanently
    heard = math.huge, -- time of the primary's last heartbeat; none yet
    met = task.event(), -- until then, the backup is not dead but has not started
  }
  local s = self.state.pair

  -- Returns whether this node may continue after losing contact with the other one, or nil if that is unknown.
  local function may_go_alone()
    if witness then
      return (peers:call(witness, "claim", {}, CALL))
    end
    return true -- the other one must be dead
  end

  local function keep(version, value)
    if version > s.version then s.version, s.value = version, value end
    return true
  end

  local function require_role(role, code)
    if s.role ~= role then error { code = code, message = ("%s is %s"):format(self.id, s.role) } end
  end

  -- Replicates the value to the backup. Raises if that fails, unless this node may continue alone.
  local function confirm(version, value)
    require_role("primary", "ENOTPRIMARY")
    if s.alone then return end
    s.met:wait()
    local confirmed, err = peers:call(backup, "follow", { version, value }, CALL)
    if confirmed then return end
    s.alone = err.code ~= "ENOTBACKUP" and may_go_alone() or false
    s.role = err.code == "ENOTBACKUP" and "out" or s.role
    assert(s.alone, err) -- not definite if it may have reached the backup
  end

  self:serve {
    read = function()
      confirm(s.version, s.value)
      return s.value
    end,
    write = function(_, value)
      s.issued = math.max(s.issued, s.version) + 1
      local version = s.issued
      confirm(version, value)
      return keep(version, value)
    end,
  }

  peers:listen { on_connect = function(id) return id == backup and not s.met:is_resolved() and s.met:resolve() end }
  peers:serve {
    follow = function(_, version, value)
      require_role("backup", "ENOTBACKUP")
      s.heard = loop.now()
      return keep(version, value)
    end,
    claim = function(ctx) -- the witness allows only the first node that asks to continue alone
      s.owner = s.owner or ctx.peer
      return s.owner == ctx.peer
    end,
  }

  task.supervise(function()
    while s.role == "primary" and not s.alone do
      pcall(confirm, s.version, s.value) -- a heartbeat
      task.sleep(SILENCE / 4)
    end
    while s.role == "backup" do
      task.sleep(SILENCE / 4)
      if loop.now() - s.heard > SILENCE and may_go_alone() then
        s.role, s.alone = "primary", true
        print(self.id .. " takes over")
      end
    end
  end)
end

return node.define { name = "primary_backup", start = start }
