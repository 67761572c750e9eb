-- Each name in lunode.kv.formats stands for a real difference between its keys format and the one before. A name
-- without a case here fails.

local cluster_kit = require "spec.kv.cluster.kit"
local data = require "spec.support.data"
local formats = require "lunode.kv.formats"
local kit = require "spec.kv.sim_kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local sim = require "lunode.sim"
local sorted = require "lunode.sorted"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

-- The first case of cases.lua whose recorded outcome in the previous format is lost if that format gets the change.
-- replay_spec.lua checks that both formats have their recorded outcomes otherwise.
local RECORDED = {
  chunked_strings = "long strings",
  small_results = "small results",
  undo_forgets_growth = "a failed command before a large collection takes its key",
  caseless_functions = "function names in another case",
  redis_payloads = "payloads",
  commands_of_7_4 = "commands and options of Redis 7.4 in a script",
  options_of_7_4 = "commands and options of Redis 7.4 in a script",
  replies_of_7_4 = "commands and options of Redis 7.4 in a script",
  scripts_of_7_4 = "commands and options of Redis 7.4 in a script",
  checks_inner_commands = "commands and options of Redis 7.4 in a script",
  measured_costs = "the steps that commands cost a script",
  undo_drops_expiries = "the expiry of a command that is undone",
  exact_first_id = "the first id of a stream",
  setid_checks_deleted = "the first id of a stream",
  idle_consumers = "consumers that find nothing",
  bit_arguments_first = "bit commands with bad arguments and no key",
  ranges_across_scores = "a range by member if scores differ",
  fair_random_key = "RANDOMKEY",
  sized_lists = "a list that begins with a long element",
  drops_emptied_ranks = "ranks of a sorted set that a range command cuts",
  scripts_ignore_cache = "a script's call that fails after it has deleted an expired key",
  keeps_unknown_rules = "a user of another shard with rules for unknown commands",
  once_stores_errors = "ONCE of a command that writes and fails",
  undoes_limited_scripts = "a handler's script that exceeds a limit",
  scripts_after_reads = "random numbers in a handler's scripts",
  exact_change_counts = "a handler's SWAPDB that is undone",
  once_breaks_watches = "watches and commands that change no key",
  only_logged_declarations = "ACL rules for a custom command",
  commands_of_8 = "a function that an interpreter of the previous format has compiled",
  exact_watches = "watches and commands that change no key",
  small_hash_deadlines = "commands and options of Redis 7.4 in a script",
  independent_seeds = "random numbers in a transaction",
  emptying_keeps_version = "emptying a small collection that expires",
  read_only_error_first = "a write in a restricted user's read-only script",
  all_option_keys = "the keys of options",
  revokes_first_arguments = "an ACL rule that revokes a first argument",
}

local function replay_with_early(name)
  local dir, previous = tmp.dir(), formats.CHANGES[name] - 1
  local early = previous < formats.FIRST_NAMED and 1 or previous -- a member's store starts with format 1
  data.sh("tar -xf spec/formats/replay/member.tar.xz -C %s", dir)
  local code, _, err = lunode.run {
    "run", "spec/formats/replay/replaying_node.lua", "member", dir, "127.0.0.1:" .. ports.free(), name, tostring(early),
    seconds = 300,
  }
  assert.equal(1, code)
  assert.matches(("keys format %d, %s\n"):format(previous, RECORDED[name]), err, 1, true)
end

local function large_zadd()
  local words = { "ZADD", "z" }
  for i = 1, 130 do
    table.move({ tostring(i), "m" .. i }, 1, 2, #words + 1, words)
  end
  return words
end

local function last_reply(replies)
  local reply = replies[#replies]
  return type(reply) == "table" and reply.err and "refused" or reply
end

-- Only a member that has peers keeps a digest.
local function written(_, node)
  return node.db.store:digest()
end

-- A log does not show these changes: they affect how a leader records a custom command, or which rows an entry writes
-- on its way to the same result. Members compare the digests of those writes.
local RUN = {
  deferred_ranks = {
    observe = written, large_zadd(), -- r891 gets a rank row, because its hash ends in a zero byte
    { "EVAL", "redis.call('ZADD', 'z', 40, 'r891') return redis.call('ZREMRANGEBYRANK', 'z', 30, 50)", "0" },
  },
  undo_keeps_clean = {
    observe = written, large_zadd(), { "ZADD", "z", "inf", "a" }, { "ZINCRBY", "z", "-inf", "a" }, { "SET", "k", "v" },
  },
  shortest_doubles = {
    observe = last_reply, old = ("19.989999999999998 "):rep(4) .. "1e+17",
    new = ("19.99 "):rep(4) .. "100000000000000000",
    { "ZADD", "z", "19.99", "a", "1e17", "b" },
    { "EVAL", [[
      local texts = {
        redis.call('ZINCRBY', 'z', 0, 'a'), redis.call('ZRANGE', 'z', 0, 0, 'WITHSCORES')[2],
        redis.call('ZSCAN', 'z', 0, 'MATCH', 'a')[2][2], redis.call('ONCE', 'id', 'ZINCRBY', 'z', 0, 'a'),
        redis.call('ZSCORE', 'z', 'b'),
      }
      redis.call('SET', 'k', table.concat(texts, ' '))]], "0" },
    { "GET", "k" },
  },
  split_recordings = {
    observe = last_reply, old = "refused", new = 1,
    { "EVAL", "for _ = 1, 3 do redis.call('LARGE') end return redis.call('DEL', 'k')", "0" },
  },
  recorded_collections = { observe = last_reply, old = "refused", new = 1, { "COLLECTIONS" } },
  shared_trials = {
    observe = last_reply, old = { "2", require("lunode.resp").null }, new = { "1", "1" },
    { "EVAL", "redis.call('ONCE', 'a', 'RUN', 'INCR', 'a') redis.call('ONCE', 'b', 'RUN', 'INCR', 'b') "
      .. "return redis.call('MGET', 'a', 'b')", "0" },
  },
}

local HANDLERS = {
  RUN = function(ctx, ...) return ctx:call(...) end,
  LARGE = function(ctx) ctx.db:set("k", ("x"):rep(5 << 20)) end,
  COLLECTIONS = function(ctx) return ctx.db.collections and 1 end,
}

-- Runs a case on a member that writes the change's format, with or without that one change.
local function outcome(name, has_change)
  local world = sim.new { seed = 1 }
  local format, case = formats.CHANGES[name], RUN[name]
  local size = case.observe == written and 3 or 1
  local cluster = cluster_kit.cluster(world, size, { overlay = 64 << 20, prepare = function()
    require("lunode.kv.formats").CHANGES[name] = has_change and format or format + 1
    local driver = require "lunode.raft.driver"
    local open = driver.open
    function driver.open(options)
      options.format = format
      return open(options)
    end
    for _, command in ipairs(sorted.keys(HANDLERS)) do
      require("lunode.kv").command(command, { arity = -1, flags = { "write" }, run = HANDLERS[command] })
    end
  end })
  local node, replies = cluster:is_up(cluster:leader()), {}
  for i, words in ipairs(case) do
    replies[i] = kit.ask_at(world, cluster.places[1], words)[1]
  end
  return case.observe(replies, node)
end

describe("the previous keys format differs by the change", function()
  for _, name in ipairs(sorted.keys(formats.CHANGES)) do
    local declare = RECORDED[name] and tier.full_only(it) or it -- a replay plants a bug, to check replay_spec.lua
    declare(name, function()
      if RECORDED[name] then
        return replay_with_early(name)
      end
      local case = assert(RUN[name], "the change needs a case")
      local old, new = outcome(name, false), outcome(name, true)
      assert.not_same(old, new)
      assert.same({ case.old or old, case.new or new }, { old, new })
      assert.same(new, outcome(name, true)) -- so the difference is not random
    end)
  end
end)
