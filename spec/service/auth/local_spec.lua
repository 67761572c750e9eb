-- Backups, slot moves and membership changes are accepted only from a member's machine. All simulated nodes have
-- loopback addresses, so the member's connections are made to report others.

local kit = require "spec.service.kit"

-- Each ends with an error of its own once it is accepted, because the member is alone and in no group.
local CALLS = {
  { "service.groups", "EXPORT", accepted = "in no group" },
  { "service.groups", "CHANGE", accepted = "in no group" },
  { "service.raft", "PROMOTE", "n9", accepted = "not a member" },
}

local CASES = {
  { from = "127.0.0.1", to = "127.0.0.2", is_accepted = true },
  { from = "192.0.2.1", to = "192.0.2.1", is_accepted = true },
  { from = "2001:db8::1", to = "2001:db8::1", is_accepted = true },
  { from = "192.0.2.10", to = "192.0.2.1", is_accepted = false },
  { is_accepted = false }, -- the connection has been reset
}

sim_it("a member's machine may administer it at any of its addresses, and no other", { seeds = 1 }, function(world)
  local cluster, case = kit.start(world, "spec/service/counter.lua", { members = 1, protected = false }), nil
  local conn = {
    peer = function() return case.from end,
    sock = function() return case.to end,
  }
  world:on_load(function(_, name, module)
    if name ~= "lunode.service.protocols.rpc_methods" then
      return
    end
    local new = module.new
    function module.new(member)
      local methods = new(member)
      for _, method in ipairs { "service.groups", "service.raft" } do
        local handler = methods[method]
        methods[method] = function(_, ...)
          return handler({ conn = { conn = conn, address = case.from }, peer = case.from or "?" }, ...)
        end
      end
      return methods
    end
  end)
  local name = cluster:settle()
  for i = 1, #CASES do
    case = CASES[i]
    for _, words in ipairs(CALLS) do
      local _, err = cluster:call(name, table.unpack(words))
      local expected = case.is_accepted and words.accepted or "member's machine"
      assert.matches(expected, err.message)
    end
  end
end)
