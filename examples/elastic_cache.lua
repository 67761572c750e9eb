-- A cache in memory that grows and shrinks behind a DNS name. Its members differ only in their ids:
--
--   lunode run examples/elastic_cache.lua --id "$HOSTNAME" --listen 0.0.0.0:7000 --cluster-listen 0.0.0.0:7001 \
--     --cluster-secret-file secret --seed cache.shop.internal:7001
--
-- Two members keep each entry, and hand it over when the members change. If both leave at once, it is lost. The latest
-- `set` wins, by the members' clocks, but `get` can return an older value during a partition or a handover.
local hash = require "lunode.hash"
local loop = require "lunode.loop"
local task = require "lunode.task"

local COPIES = 2

-- Rendezvous hashing: a member that comes or goes moves only its own keys.
local function owners(members, key, count)
  local ids = table.move(members, 1, #members, 1, {})
  table.sort(ids, function(a, b) return hash.of(0, a, key) < hash.of(0, b, key) end)
  return table.move(ids, 1, math.min(count, #ids), 1, {})
end

return require("lunode.node").define {
  name = "elastic_cache",
  settings = {
    cluster = { default = "development", help = "name of this deployment" },
    seed = { default = "", help = "HOST:PORT,… of some members' --cluster-listen" },
    seconds = { default = 3600, help = "lifetime of an entry" },
  },
  start = function(self)
    self.peers:discover(self.settings.cluster, self.settings.seed)
    self.state.entries = self.state.entries or {}
    local entries, has_changed = self.state.entries, true

    local function is_mine(key)
      local ids = owners(self.members, key, COPIES)
      return ids[1] == self.id or ids[2] == self.id
    end

    local function put(key, entry)
      local ids = owners(self.members, key, COPIES)
      return self.peers:quorum("put", { key, entry }, { members = ids, count = #ids })
    end

    local function sweep(is_moving)
      local keys = {}
      for key in pairs(entries) do keys[#keys + 1] = key end
      table.sort(keys)
      for _, key in ipairs(keys) do
        local entry = entries[key]
        if entry.expires <= loop.time() then
          entries[key] = nil
        elseif is_moving and not put(key, entry) then
          has_changed = true -- try again
        elseif is_moving and entries[key] == entry and not is_mine(key) then
          entries[key] = nil
        end
      end
    end

    task.supervise(function()
      for second = 1, math.huge do
        task.sleep(1)
        local is_moving = has_changed
        has_changed = false
        if is_moving or second % 60 == 0 then sweep(is_moving) end
      end
    end)

    self.peers:listen { on_members = function() has_changed = true end }
    self.peers:serve {
      get = function(_, key) return entries[key] end,
      put = function(_, key, entry)
        if not is_mine(key) then return nil, "the members are changing" end -- or two could leave a key to each other
        if not entries[key] or entries[key].expires <= entry.expires then entries[key] = entry end
        return true
      end,
    }

    self:serve {
      status = function()
        local count = 0
        for _ in pairs(entries) do count = count + 1 end
        return { members = self.members, entries = count }
      end,
      set = function(_, key, value)
        if type(key) ~= "string" then return nil, "the key must be a string" end
        assert(put(key, { value = value, expires = loop.time() + self.settings.seconds }))
        return true
      end,
      get = function(_, key)
        if type(key) ~= "string" then return nil, "the key must be a string" end
        for _, id in ipairs(owners(self.members, key, COPIES + 1)) do -- the last may not have handed it over yet
          local entry = self.peers:call(id, "get", { key }, { inherit_deadline = true })
          if entry and entry.expires > loop.time() then return entry.value end
        end
      end,
    }
  end,
}
