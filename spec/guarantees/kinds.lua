-- The columns of the table: one map from keys to strings, written as each kind of node. The scripts use only released
-- interfaces, so the current release runs them too.
--
--   put(key, value), delete(key)
--   append(key, text)   returns the new length
--   get(key)            linearizable; nil for a missing key
--   touch(text)         a write that changes no row

local SERVICE = [[
return require("lunode.service").define { name = "map",
  write = {
    put = function(ctx, key, value) ctx.store:put(key, value) return true end,
    delete = function(ctx, key) ctx.store:delete(key) return true end,
    append = function(ctx, key, text)
      local value = (ctx.store:get(key) or "") .. text
      ctx.store:put(key, value)
      return #value
    end,
    touch = function() return true end,
  },
  read = { get = function(ctx, key) return ctx.store:get(key) end },
}]]

-- The other scripts are put together from these parts, which share `rows`, `machine`, `raft` and `methods`.
local WRITES = [[
local msgpack, rows = require "lunode.msgpack", nil
local writes = {
  put = function(key, value) rows:put(key, value) return true end,
  delete = function(key) rows:delete(key) return true end,
  append = function(key, text)
    local value = (rows:get(key) or "") .. text
    rows:put(key, value)
    return #value
  end,
  touch = function() return true end,
}
local function apply(entry)
  local write = msgpack.decode(entry.payload)
  return writes[ write[1] ](write[2], write[3])
end
]]

local OWN_STORE = [[
rows = self.store
local methods = { get = function(_, key) return rows:get(key) end }
for name, write in pairs(writes) do
  methods[name] = function(_, ...)
    local ok, result = pcall(write, ...)
    if ok then return result end
    if result.code ~= "ENOSPC" then error(result, 0) end
    return nil, tostring(result), result.code -- uncaught, a full disk would end the process
  end
end
]]

local STORE_MACHINE = [[
local machine = { apply = apply, attach = function(store) rows = store return true end }
]]

local SNAPSHOT_MACHINE = [[
local map = {}
rows = { get = function(_, key) return map[key] end, put = function(_, key, value) map[key] = value end }
rows.delete = rows.put
local machine = { apply = apply, snapshot = function() return msgpack.encode(map) end }
function machine.restore(pieces)
  local list = {}
  for piece in pieces do list[#list + 1] = piece end
  map = msgpack.decode(table.concat(list))
end
]]

local TABLE_MACHINE = [[
local map = {}
rows = { get = function(_, key) return map[key] end, put = function(_, key, value) map[key] = value end }
rows.delete = rows.put
local machine = { state = map, apply = function(_, payload) return apply { payload = payload } end }
]]

local RAFT_METHODS = [[
local methods = {
  get = function(_, key)
    assert(raft:read())
    return rows:get(key) -- or nil and an error
  end,
  snapshot = function() return raft:make_snapshot() end,
  status = function() return raft:status() end,
  change = function(_, change) return raft:change(change) end,
}
for name in pairs(writes) do
  methods[name] = function(_, ...) return raft:propose(msgpack.encode { name, ... }) end
end
]]

local REPLICATE = [[
machine.forward = true
local raft = self:replicate(machine)
]] .. RAFT_METHODS

-- The program around a bare driver takes the options of the other kinds.
local DRIVER = [[
local loop, task = require "lunode.loop", require "lunode.task"
local words, given, members = { ... }, {}, nil
for i = 1, #words, 2 do given[words[i]:sub(3)] = words[i + 1] end
for id, address in (given["cluster-init"] or ""):gmatch "([^=,]+)=([^,]+)" do
  members = members or {}
  members[id] = address
end
local function fail(err)
  require("lunode.logger").error("%s", err)
  os.exit(1)
end
local raft, err = require("lunode.raft.driver").open {
  id = given.id, cluster = "map", dir = given.data, listen = given["cluster-listen"], members = members,
  join = given.join, election_timeout = given["election-timeout"] / 1000, secret = given["cluster-secret"],
  machine = machine, on_failure = fail,
}
if not raft then fail(err) end
]] .. RAFT_METHODS .. [[
local server = assert(require("lunode.rpc").serve(given.listen, methods))
loop.signal("TERM", function()
  task.spawn(function()
    if raft:status().role == "leader" then raft:transfer(given.id == "n1" and "n2" or "n1") end
    server:close()
    raft:close()
    os.exit(0)
  end)
end)
]]

local function custom(body)
  return ('return require("lunode.node").define { name = "map", start = function(self)\n%s%sself:serve(methods)\nend }')
    :format(WRITES, body)
end

-- family  "kv", "service", "custom" or "driver": how it is started
-- size    its members
-- has_snapshots  its state is saved as a snapshot, and not in a store
return {
  { name = "kv", family = "kv", size = 1 },
  { name = "kv cluster", family = "kv", size = 3 },
  { name = "service", family = "service", size = 1, script = SERVICE },
  { name = "service cluster", family = "service", size = 3, script = SERVICE },
  { name = "own store", family = "custom", size = 1, script = custom(OWN_STORE) },
  { name = "snapshot machine", family = "custom", size = 3, has_snapshots = true,
    script = custom(SNAPSHOT_MACHINE .. REPLICATE) },
  { name = "store machine", family = "custom", size = 3, script = custom(STORE_MACHINE .. REPLICATE) },
  { name = "bare driver", family = "driver", size = 3, script = WRITES .. STORE_MACHINE .. DRIVER },

  -- It shares most of its code with the snapshot machine, so only the table of guarantees adds it to this list.
  table_machine = { name = "table machine", family = "custom", size = 3, has_snapshots = true,
    script = custom(TABLE_MACHINE .. REPLICATE) },
}
