-- A member whose data differ is named, and no repair spreads its data or loses the state that it replaces.

local data = require "spec.support.data"
local keys = require "lunode.kv.keys"
local msgpack = require "lunode.msgpack"
local operator = require "spec.guarantees.operator"
local rows = require "spec.guarantees.rows"
local stores = require "lunode.store"

-- Changes a row of a stopped member of kv or of a service, whose log holds no code that could be made to err.
local function change_row(cluster, member)
  local is_kv = cluster.kind.family == "kv"
  local path, all = member.dir .. "/data-0", {}
  local store = assert(stores.open(path, { for_node = true }))
  local index = store:applied()
  for row, value in store:scan "" do
    all[row] = value
  end
  store:close()
  all[is_kv and keys.row "odd" or "dodd"] = (is_kv and keys.string_value or msgpack.encode) "wrong"
  assert(stores.remove(path))
  store = assert(stores.open(path, { for_node = true }))
  for row, value in pairs(all) do
    store:put(row, value)
  end
  assert(store:advance(index) and store:commit(true))
  store:close()
end

-- Launches the cluster. Afterwards the key "odd" is "wrong" on the first member, and "right" on the others.
local function diverge(cluster, compare, repairs)
  local odd, family = cluster[1], cluster.kind.family
  if family == "custom" or family == "driver" then
    cluster.script = cluster.script:gsub("put = function%(key, value%)", '%0 value = key == "odd" and os.getenv "ODD" '
      .. "or value"):gsub("machine.forward = true", "%0 machine.compare = " .. tostring(compare))
      :gsub("machine = machine,", ("%%0 compare = %s, self_repair = %s,"):format(compare, repairs == true))
    odd.env = { ODD = "wrong" }
  end
  if family ~= "driver" and not repairs then
    cluster.words = { "--self-repair", "no" }
  end
  cluster:launch()
  cluster:insist("the write", function(call) return call("put", "odd", "right") end)
  cluster:check()
  if not odd.env then
    cluster:stop(odd)
    change_row(cluster, odd)
    cluster:start(odd)
  end
  cluster:fill(30) -- not flushed yet
  cluster:check()
  return odd, cluster[2]
end

local function await(cluster, member, code, pattern, ...)
  local words = { ... }
  return cluster:till(pattern, function()
    local actual, out = cluster:admin(member, table.unpack(words))
    return actual == code and out:find(pattern) and out, out
  end)
end

local function await_log(cluster, member, pattern)
  cluster:till(pattern, function() return cluster:log(member):find(pattern) end)
end

local function verify_and_rebuild(cluster)
  local odd, sound = diverge(cluster, false)
  await(cluster, sound, 1, 'n1  diverged in 1 row.*odd"?\n  n1 [^\n]*wrong[^\n]*\n  n2 [^\n]*right', "verify")
  await(cluster, sound, 1, "nothing was changed: n2 agrees with the majority", "rebuild", "n2", "--from", "n1")
  await(cluster, sound, 0, "nothing was changed, because n2 agrees", "rebuild", "n2")
  assert.not_matches("rebuilding", cluster:log(sound))
  await(cluster, sound, 0, "n1 has the same data as", "rebuild", "n1")
  cluster:check()
  assert.equal("right", cluster:insist("a read", function() return cluster:call(odd, "get", "odd") end))
  local kept = operator.succeed(cluster, "dump", odd.dir .. (odd.env and "/raft" or "") .. "/data-kept")
  assert.matches("wrong", kept)
  for _, key in ipairs(cluster.history.keys) do
    assert.matches(cluster.history.rows[key].base or "", kept, 1, true)
  end
  assert.not_matches("warning", await(cluster, sound, 0, "", "status"))
end

local NO_CONSOLE = "`lunode cluster` cannot reach a bare driver."

rows.real(it, "`verify` names a difference; a rebuild spares the majority and keeps all old rows", {
  standalone = rows.NO_MEMBERS,
  ["bare driver"] = NO_CONSOLE,
  clustered = verify_and_rebuild,
})

local BUILT_IN = "Its members always compare their writes and repair themselves (`raft/repair/divergence_spec.lua`)."
local NO_DIGEST = "It has no rows to digest; `lunode cluster verify` compares its snapshots."

local function stops_serving(cluster)
  local odd, sound = diverge(cluster)
  await_log(cluster, odd, "error health: the data of n1 have diverged.*`compare = false`")
  assert.is_nil((cluster:call(odd, "get", "odd")))
  cluster:stop(odd)
  cluster:start(odd)
  cluster:till("the status", function() return (cluster:call(odd, "status") or {}).state == "diverged" end)
  assert.is_nil((cluster:call(odd, "get", "odd")))
  assert.equal("right", cluster:insist("a read", function() return cluster:call(sound, "get", "odd") end))
  return odd, sound
end

rows.real(it, "a member on which a script's write differs stops serving", {
  standalone = rows.NO_MEMBERS,
  ["kv cluster"] = BUILT_IN,
  ["service cluster"] = BUILT_IN,
  clustered = NO_DIGEST,
  ["bare driver"] = stops_serving,
  ["table machine"] = stops_serving,
  ["store machine"] = function(cluster)
    local odd, sound = stops_serving(cluster)
    await(cluster, sound, 1, "the data of n1 have diverged", "status")
    assert.matches("\nlunode_raft_diverged 1\n", (select(2, cluster:get(odd, "/metrics"))))
    assert.matches("\nlunode_raft_diverged 0\n", (select(2, cluster:get(sound, "/metrics"))))
    assert.equal(503, (cluster:get(odd, "/readyz")))
  end,
})

local function repairs_itself(cluster)
  local odd = diverge(cluster, nil, true)
  cluster:till("the repair", function() return cluster:call(odd, "get", "odd") == "right" end)
end

rows.real(it, "that member repairs itself", {
  standalone = rows.NO_MEMBERS,
  ["kv cluster"] = BUILT_IN,
  ["service cluster"] = BUILT_IN,
  clustered = NO_DIGEST,
  ["bare driver"] = repairs_itself,
  ["table machine"] = repairs_itself,
  ["store machine"] = repairs_itself,
})

rows.real(it, "with `compare = false` it serves, but a damaged member does not copy it", {
  standalone = rows.NO_MEMBERS,
  ["kv cluster"] = BUILT_IN,
  ["service cluster"] = BUILT_IN,
  clustered = "Only a store has files that can be damaged while the member's log is intact.",
  ["store machine"] = function(cluster)
    local odd, sound = diverge(cluster, false, true)
    await(cluster, sound, 1, "n1  diverged in 1 row", "verify")
    assert.equal(200, (cluster:get(odd, "/readyz")))
    await(cluster, sound, 0, "", "transfer", "n1")
    cluster:stop(sound)
    data.sh("echo garbage > %s/raft/data-0/db/CURRENT", sound.dir)
    cluster:start(sound)
    await_log(cluster, sound, "rebuilding this member from a snapshot of n3")
    cluster:check()
    assert.equal("right", cluster:call(sound, "get", "odd"))
  end,
})
