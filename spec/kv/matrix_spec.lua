-- Every topology beside redis-server: generated commands in each cell of spec.support.matrix, the invalidations and
-- statistics of spec.support.matrix_effects, the written exchanges, then a restart, a backup and a restore.
--
-- By default a sample of the cells runs, which LUNODE_SEED selects together with the commands. --full runs all
-- cells, and LUNODE_COMMANDS sets the number of commands for each. LUNODE_REDIS=8 compares the generated commands on
-- keys with Redis 8 instead of 7.0. LUNODE_COUNTS names a file that gets the role and the number of commands of each
-- sequence without a difference.

local differ = require "spec.support.differ"
local effects = require "spec.support.matrix_effects"
local exchanges = require "spec.support.exchanges"
local json = require "lunode.json"
local matrix = require "spec.support.matrix"
local redis = require "spec.support.redis"
local redis_8 = require "spec.support.redis_8"
local tier = require "spec.support.tier"
local topologies = require "spec.support.topologies"

local FULL = os.getenv("LUNODE_FULL") == "1"
local IS_REDIS_8 = os.getenv("LUNODE_REDIS") == "8"
local SEED = tonumber(os.getenv("LUNODE_SEED")) or 1
local COMMANDS = tonumber(os.getenv("LUNODE_COMMANDS")) or FULL and 500 or 100
local COUNTS = os.getenv("LUNODE_COUNTS")
local MIXED_FACTOR = 5 -- these cells have the most combinations
local MAX_ATTEMPTS = 3

-- `exchanges` is the role that gets the written exchanges by default.
local TOPOLOGIES = {
  { "standalone", roles = { "standalone" } },
  { "cluster", roles = { "leader", "follower" }, exchanges = "follower" },
  { "sharded", roles = { "sharded" }, exchanges = "sharded" },
  { "cross-slot", roles = { "cross-slot" } },
}

local function is_run(exchange, topology, is_default_role)
  if IS_REDIS_8 then
    return false
  elseif exchange.needs_cross_slot then
    return topology == "cross-slot"
  end
  return (tier.is_full or is_default_role) and not (exchange.standalone or exchange.unsharded and topology ~= "cluster")
end

local function record_count(role, count)
  if COUNTS then
    local file <close> = assert(io.open(COUNTS, "a"))
    assert(file:write(("%s %d\n"):format(role, count)))
  end
end

for number, one in ipairs(TOPOLOGIES) do
  local topology = one[1]

  describe(topology .. ":", function()
    local reference, adapter, deployment
    local is_spent = false -- the servers of `setup` were stopped, or a failed exchange may have left them paused

    local function server_of(role)
      return { client = function()
        return deployment:client(role)
      end }
    end

    local function differ_of(role, cell)
      local d = differ.new(reference, server_of(role), topology ~= "standalone" and matrix.as_standalone or nil)
      d.expires_late = topology ~= "standalone"
      d.translate = IS_REDIS_8 and redis_8.translate or nil
      d.hello, d.unpipelined = matrix.hello(cell), not cell.pipelined
      d.databases = (topology == "sharded" or topology == "cross-slot") and { "0" } or d.databases
      return d
    end

    -- A command that is in flight during an election may fail, so `check` runs again if there was one.
    local function without_election(check)
      for attempt = 1, MAX_ATTEMPTS do
        local term = deployment:term()
        local ok, err = pcall(check)
        if ok then
          return
        elseif attempt == MAX_ATTEMPTS or select(2, pcall(deployment.term, deployment)) == term then
          error(("%s\nLUNODE_SEED=%d; redis-server first, lunode second\n%s"):format(err, SEED, deployment:logs()), 0)
        end
      end
    end

    local function prepare()
      for _, server in ipairs { reference, deployment } do
        assert.same({ ok = "OK" }, server:client():call(table.unpack(matrix.SETUSER)))
        assert.equal("matrix", server:client():call(table.unpack(matrix.LOAD_FUNCTIONS)))
      end
    end

    local function start()
      local options = { "--hz", "100" }
      reference = IS_REDIS_8 and redis.server(options, redis_8.PROGRAM) or redis.reference(options)
      deployment = topologies.start(topology, nil, { "--load", "spec/support/matrix_commands.lua" })
      adapter = matrix.adapter(reference, IS_REDIS_8 and redis_8.is_comparable or nil)
      without_election(prepare)
    end

    lazy_setup(start)

    -- Servers that a test starts end with that test.
    before_each(function()
      if is_spent then
        start()
      end
    end)

    local function compare_under(d, observers, conditions, steps)
      local failure
      for i, side in ipairs(d.sides) do
        side.setup = observers[i]:impose(conditions)
      end
      local difference = d:run(steps)
      if difference then
        local few, smallest = d:shrink(steps)
        failure = d:describe(few or steps, smallest or difference)
      end
      local expected, events = observers[1]:finish(), observers[2]:finish()
      if failure then
        error(("%s\nunder %s"):format(failure, json.encode(conditions)), 0)
      elseif topology == "standalone" or topology == "cluster" then -- the events of several shards have no order
        for i = 1, math.max(#expected, #events) do
          if expected[i] ~= events[i] then
            error(("event %d differs: %q, %q, after\n%s"):format(i, expected[i], events[i], differ.listing(steps)), 0)
          end
        end
      end
    end

    local function cells_of(index)
      return tier.is_full and matrix.cells() or matrix.sample(SEED * 100 + number * 10 + index)
    end

    local function first_seed(cell, index)
      return ((SEED * 100 + number * 10 + index) * 100 + cell.number) * 10000
    end

    for index, role in ipairs(one.roles) do
      for _, cell in ipairs(cells_of(index)) do
        it(("%s answers as redis-server does: %s"):format(role, cell.name), function()
          without_election(function()
            local d, seed = differ_of(role, cell), first_seed(cell, index)
            local first <close> = matrix.observer(reference)
            local second <close> = matrix.observer(server_of(role))
            while d.total < (cell.wrapper == "mixed" and MIXED_FACTOR or 1) * COMMANDS do
              local before = d.total
              compare_under(d, { first, second }, matrix.conditions(seed), adapter:sequence(seed, cell, topology))
              record_count(role, d.total - before)
              seed = seed + 1
            end
          end)
        end)
      end
    end

    -- A node that forwards a command counts none of its calls, and may invalidate more keys.
    local function compare_effects(role, form, mode)
      local expected_keys, expected_counts = effects.observe(reference, form, mode, true)
      local keys, counts = effects.observe(server_of(role), form, mode, false)
      local context = ("%s, %s"):format(form.name, mode or "no option")
      if topology == "standalone" or topology == "cluster" then
        assert.same({ expected_keys, expected_counts }, { keys, counts }, context)
      end
      for key in pairs(expected_keys) do
        assert(keys[key], ("%s is not invalidated: %s"):format(key, context))
      end
    end

    for _, role in ipairs(one.roles) do
      it(role .. " invalidates and counts as redis-server does, in every form of a call", function()
        without_election(function()
          for _, form in ipairs(effects.FORMS) do
            compare_effects(role, form)
            compare_effects(role, form, "NOLOOP")
          end
        end)
      end)
    end

    if topology == "standalone" or topology == "cluster" then
      for _, role in ipairs(one.roles) do
        it("counts a handler once, with its time and a slow log entry, in every form of a call to " .. role, function()
          without_election(function()
            local leader, client = deployment:client "leader", server_of(role):client()
            local script, id = "redis.call('EXISTS', 'a') return redis.call(unpack(ARGV))", tostring(deployment:term())
            leader:pipeline { { "CONFIG", "RESETSTAT" }, { "SLOWLOG", "RESET" } }
            client:pipeline {
              { "SPIN", "a" }, { "SPIN", "b" }, { "MULTI" }, { "SPIN", "c" }, { "ONCE", role .. id, "SPIN", "d" },
              { "EXEC" }, { "EVAL", script, "0", "SPIN", "e" },
            }
            client:call("ONCE", role .. id .. "f", "SPIN", "f")
            client:call("EVAL", script, "0", "SPIN", "g")
            client:call("EVAL", script, "0", "ONCE", role .. id .. "h", "SPIN", "h")
            local info = leader:call("INFO", "commandstats")
            for name, count in pairs { spin = 8, once = 3, eval = 3 } do
              local calls, microseconds = info:match("cmdstat_" .. name .. ":calls=(%d+),usec=(%d+)")
              assert.equal(count, tonumber(calls), name)
              assert(tonumber(microseconds) >= count * 11000 or name == "eval" and topology == "standalone", info)
            end
            assert.matches("cmdstat_exists:calls=3,", info)
            local slow = {}
            for _, record in ipairs(leader:call("SLOWLOG", "GET", 100)) do
              slow[#slow + 1] = record[4][1]:upper() == "SPIN" and record[4][2] or nil
            end
            assert.equal("hgfedcba", table.concat(slow))
            client:close()
          end)
        end)
      end
    end

    -- spec/kv/commands/fixed_differential_spec.lua runs these on a standalone node.
    for _, role in ipairs(topology ~= "standalone" and one.roles or {}) do
      for _, subject in ipairs(exchanges.SUBJECTS) do
        for _, exchange in ipairs(subject[2]) do
          if is_run(exchange, topology, role == one.exchanges) then
            it(("%s answers a written exchange as redis-server does: %s"):format(role, exchange[1]), function()
              local was_spent = is_spent
              is_spent = true
              without_election(function()
                local difference = exchanges.find_difference(reference, server_of(role), exchange[2],
                  matrix.as_standalone)
                assert(not difference, difference)
              end)
              is_spent = was_spent
            end)
          end
        end
      end
    end

    local function assert_same(role, cell, steps)
      local d = differ_of(role, cell)
      d.keeps = true
      local difference = d:run(steps)
      assert(not difference, difference and d:describe(steps, difference) .. "\n" .. (cell.name or ""))
    end

    if topology == "cross-slot" and not tier.is_full then -- it restarts and restores as "sharded" does
      return
    end

    it("keeps the keys and the user through a restart, a backup and a restore", function()
      is_spent = true
      without_election(function()
        prepare()
        assert.is_nil(differ_of(nil, matrix.cells()[1]):run {})
        for index, role in ipairs(one.roles) do
          for i, cell in ipairs(cells_of(index)) do
            if tier.is_full or i % #one.roles == index - 1 then -- the roles share the sample
              assert_same(role, cell, adapter:sequence(first_seed(cell, index) - 1, cell, topology, true))
            end
          end
        end
      end)
      assert.is_true(reference:client():call("INFO", "keyspace"):find "keys=" ~= nil)
      for _, event in ipairs { "restart", "restore" } do
        deployment[event](deployment)
        for _, role in ipairs(one.roles) do
          without_election(function()
            assert_same(role, { protocol = 3, restricted = true }, { { { "APPEND", "a", "x" }, { "GET", "10" } } })
          end)
        end
      end
      deployment:stop()
    end)
  end)
end
