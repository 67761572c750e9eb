-- The bug bank: with each bug put into the source, its transcript comes out differently; and the random worlds find
-- most of them. So neither can rot unnoticed.

local bank = require "spec.raft.bugs.bank"
local load_with = require "spec.raft.bugs.load"
local mutation = require "spec.support.mutation"
local tier = require "spec.support.tier"
local transcripts = require "spec.raft.transcripts"

local SEEDS = 200
local SECONDS = 60 -- of a world with faults, in the full run
local AT_LEAST = 20

-- Bugs of different kinds, each with its expected violation and a seed that detects it.
local FEW = {
  ["a vote that a crash takes back"] = { "gives a vote in term %d+ that is not durable", 3 },
  ["the leader counts what it has only stored"] = { "commits %d+, which %d+ of %d+ voters hold durably", 3 },
  ["an old append truncates newer entries"] = { "acknowledges %d+ in term %d+, and holds", 3 },
  ["a removed leader counts itself"] = { "commits %d+, which %d+ of %d+ voters hold durably", 13 },
  ["a late snapshot takes the state back"] = { "^a snapshot takes n%d+ back to", 449 },
  ["reading before the term's first entry is committed"] = { "^linearizability: read %d+ at n%d+ may miss entry", 5 },
}

-- A Lua error, which has a traceback, does not count.
local function violates_invariant(model, seed)
  local violation = model.run(seed, { seconds = SECONDS }).violation
  return violation and not violation:find("stack traceback:", 1, true)
end

describe("the bug bank", function()
  it("holds at least 24 bugs", function()
    assert.is_true(#bank >= 24)
  end)

  it("loads the source without a bug as it is", function()
    local anew = load_with(nil)
    local text = transcripts.read "election"
    assert.equal(text, anew "spec.raft.transcript".replay(text))
    assert.not_equal(require "lunode.raft.core", anew "lunode.raft.core")
  end)

  it("says so when a bug has nothing to break any more", function()
    local ok, err = pcall(load_with { name = "none", module = "lunode.raft.core.log", from = "no_such_text", to = "" },
      "spec.raft.model")
    assert.is_false(ok)
    assert.matches("the patch does not apply", err)
    ok, err = pcall(load_with { name = "many", module = "lunode.raft.core.log", from = "local", to = "" },
      "spec.raft.model")
    assert.is_false(ok)
    assert.matches("more than once", err)
  end)

  for _, bug in ipairs(bank) do
    mutation.it(("shows in the transcript %s: %s"):format(bug.transcript, bug.name), bug, function()
      local text = transcripts.read(bug.transcript)
      local replayed = load_with(bug) "spec.raft.transcript".replay(text)
      assert.is_nil(replayed:match "\nerror: [^\n]*") -- the behaviour must differ; a Lua error does not count
      assert.is_true(replayed ~= text)
    end)
  end
end)

describe("raft's own assertions", function()
  local TRIPS = {
    ["two votes in a term after a step-down"] = "the vote of a term never changes",
    ["applying what is not durable here"] = "an entry is durable here before it is applied",
    ["a late snapshot takes the state back"] = "committed entries stay in the log",
  }

  it("stop a server at the event that breaks an invariant", function()
    local seen = 0
    for _, bug in ipairs(bank) do
      if TRIPS[bug.name] then
        local replayed = load_with(bug, true) "spec.raft.transcript".replay(transcripts.read(bug.transcript))
        assert.matches("invariant: [^\n]*" .. TRIPS[bug.name], replayed)
        seen = seen + 1
      end
    end
    assert.equal(3, seen)
  end)
end)

-- A world ends at its first violation, before its histories are checked. In some, no operation succeeds.
local function search_it(name, test)
  sim_it(name, { seeds = { 1 }, allow = { "never checked", "histories were empty" } }, test)
end

describe("the swarm", function()
  for _, bug in ipairs(bank) do
    if FEW[bug.name] then
      mutation.it("finds " .. bug.name, bug, function()
        local expected = { violation = FEW[bug.name][1], seed = FEW[bug.name][2], seeds = 2 * SEEDS }
        mutation.assert_detected(setmetatable(expected, { __index = bug }), function(seed)
          local violation = load_with(nil) "spec.raft.model".run(seed, { seconds = 20 }).violation
          assert(not violation, violation)
        end)
      end, search_it)
    end
  end

  if not tier.is_full then
    return
  end

  search_it(("finds at least %d bugs of the bank with %d seeds each"):format(AT_LEAST, SEEDS), function()
    local models, found = {}, {}
    for i, bug in ipairs(bank) do
      models[i] = bug.swarm ~= false and load_with(bug) "spec.raft.model"
    end
    for seed = 1, SEEDS do -- all bugs in turn, so that those which no seed finds do not take most of the time
      mutation.extend()
      for i, bug in ipairs(bank) do
        if models[i] and violates_invariant(models[i], seed) then
          models[i], found[#found + 1] = false, bug.name
        end
      end
      if #found >= AT_LEAST then
        return
      end
    end
    error("it has found only these:\n" .. table.concat(found, "\n"))
  end)
end)
