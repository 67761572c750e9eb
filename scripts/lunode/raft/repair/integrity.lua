-- Detects members whose data have diverged, and remembers whether this member has. Part of admin.lua, whose requests
-- it uses; knows nothing about the meaning of rows.
--
-- Followers compare their running digest with the leader's. A mismatch is only a suspicion, because the same result can
-- be reached by different writes: a member with a cold cache may write a row again that another member skips. The
-- leader settles a suspicion by comparing the full contents, and only that marks a member as diverged or clears it.
--
--   {"digest", from, to, suspect}    follower to leader: {from, to, growth} of the part of the interval that it knows
--   {"contents", …}                  see contents.lua
--   {"verdict", index, reason, rows, is_complete}
--                                    the result for this member; reason is false if it agrees with the majority. rows
--                                    (verification:differences_of) is there if the majority has outvoted it.
--                                    is_complete: all voters were compared
--   {"verify", run}                  to the leader, without a run: begins one. Answered with the report
--   {"rebuild"}                      leader to follower
--   {"snapshot", index}              follower to leader, while it is rebuilt

local configs = require "lunode.raft.core.config"
local contents = require "lunode.raft.repair.contents"
local entry_types = require "lunode.raft.core"
local digests = require "lunode.raft.repair.digests"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local rebuild = require "lunode.raft.repair.rebuild"
local repair = require "lunode.raft.repair"
local task = require "lunode.task"
local verification = require "lunode.raft.repair.verification"

local compare_replicas = require("lunode.store")["compare_replicas"] -- only in the simulator

local M = {}

local INTERVAL = 1 -- seconds between two comparisons of digests
local TIMEOUT = 10 -- seconds for an answer
local RECHECK = 60 -- seconds after which a diverged member asks to be verified again
local SETTLE = 2 -- seconds after an election or a snapshot transfer in which no automatic verification begins
-- Seconds between automatic verifications: at least, and for each row, which takes about a hundredth of that to hash.
local MIN_PAUSE, PAUSE_PER_ROW = 10, 1e-4
local KEPT_RUNS = 4

---@class lunode.raft.integrity
---@field rebuild lunode.raft.rebuild
---@field repair lunode.raft.repair
---@field private admin lunode.raft.admin
---@field private driver lunode.raft.driver
---@field contents lunode.raft.contents
---@field private digests lunode.raft.digests?  nil while there is no other member
---@field private checked integer  the index up to which the digest was compared
---@field private check_at number
---@field private check_index integer  under load the next comparison is due here, before the leader forgets `checked`
---@field private asking boolean
---@field private suspect integer?  this member needs a verdict for this index or a later one
---@field private recheck_at number
---@field private wanted boolean  a follower needs a verdict
---@field private verify_at number  no automatic verification begins before
---@field private runs lunode.raft.verification[]  the newest first
---@field private task lunode.task?
---@field private logged string?
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.integrity" }

local function ignore() end

-- The leader asks itself in the same way as the others.
local function ask(self, id, fn, ...)
  if id ~= self.driver.id then
    return self.admin:ask(id, TIMEOUT, fn, "integrity", ...)
  end
  self:answer(id, fn, ...)
end

-- A member without peers does not pay for hashing.
local function start_digests(self)
  local driver = self.driver
  if configs.decode(driver.applied_config).ids[2] then
    self.digests, self.checked = digests.new(driver.store, driver.applied), driver.applied
  end
end

---@param admin lunode.raft.admin
---@param driver lunode.raft.driver  whose state is a store
---@return lunode.raft.integrity
function M.new(admin, driver)
  local self = setmetatable({
    admin = admin, driver = driver, contents = contents.new(driver), rebuild = nil, repair = nil,
    digests = nil, checked = 0, check_at = 0, check_index = 0, asking = false, suspect = nil, recheck_at = 0,
    wanted = false, verify_at = 0, runs = {}, task = nil, logged = nil,
  }, metatable)
  self.rebuild = rebuild.new(driver, function(source, index)
    ask(self, source, ignore, "snapshot", index)
  end)
  start_digests(self)
  self.repair = repair.new(admin, driver, self.rebuild)
  driver.state.observer = self
  self.suspect = driver.storage:note "source" and driver.applied
  local kept = driver.storage:causes()
  driver.health.member = driver.storage:knows_peers() and driver.id or nil
  for _, name in ipairs { "outvoted", "disputed" } do
    driver.health:set(name, kept[name])
  end
  return self
end

function methods:close()
  if self.task then
    self.task:cancel()
  end
  self.contents:release()
  self.driver.state.observer = nil
end

-- ---------------------------------------------------------------- the running digest

---@param entry lunode.raft.entry
function methods:was_applied(entry)
  if self.digests then
    self.digests:add(entry.index)
  elseif entry.type == entry_types.CONFIG then
    start_digests(self)
  end
  if compare_replicas and entry.type == entry_types.COMMAND then
    compare_replicas(self.driver.store, entry)
  end
  if self.contents.pin then
    self.contents:advance()
  end
end

local function set_note(driver, name, text)
  if driver.storage:note(name) ~= (text or nil) then
    driver.storage:keep_note(name, text or nil, driver:when_durable())
  end
end

---A snapshot is about to replace the store. Nobody has checked the source of one that a member gets because it lags.
---Only one old store is kept, so such a copy must not displace the store with which the member entered a dispute.
---@param old string  the directory of the store
---@param new string  and that of the snapshot
function methods:will_be_replaced(old, new)
  local driver = self.driver
  local source = self.rebuild.state ~= "running" and driver.core.installing.from
  local may_be_right = driver.health:is_diverged()
    or self.repair.is_running and self.repair.is_doubtful and not driver.health.causes.blank
  set_note(driver, "set aside", may_be_right and driver.storage:note "expendable" ~= old and old)
  set_note(driver, "expendable", may_be_right and source and new)
  set_note(driver, "source", source)
end

---A snapshot has replaced the store.
function methods:was_replaced()
  self.digests, self.recheck_at = nil, 0
  start_digests(self)
  self.contents:release "it has installed a snapshot"
  local driver = self.driver
  local causes = driver.health.causes
  self.suspect = driver.storage:note "source" and driver.applied or self.suspect
  -- Only self-repair has made sure of its source; otherwise a verification has to clear the member.
  driver:keep_cause("disputed", not self.repair.is_running and (causes.outvoted or causes.disputed) or nil)
  driver:keep_cause("outvoted", nil)
  self.repair:was_replaced()
  self.rebuild:was_replaced()
end

local function compare_digest(self, own, answer)
  local from, to, growth = answer[1], answer[2], answer[3]
  if math.type(to) ~= "integer" or to > own.last then
    return
  end
  local own_growth = own:between(from, to)
  if growth and own_growth and own_growth ~= growth then
    self.driver.digest_mismatches = self.driver.digest_mismatches + 1
    logger.debug("raft: the digest of entries %d to %d is not the leader's; requesting a verification", from + 1, to)
    self.check_at = self.suspect and self.check_at or 0
    self.suspect = self.suspect or to
  end
  self.checked = math.max(self.checked, to)
end

local function report_to_leader(self, leader)
  local own, from, to = self.digests, 0, 0
  if own then
    -- Under load, intervals end at the indexes that the leader remembers for longest.
    local last = own.last - self.checked > digests.STEP and own.last - own.last % digests.STEP or own.last
    from, to = own:narrow(self.checked, last)
  end
  if to <= from and not self.suspect then
    return
  end
  self.asking, self.check_at, self.check_index = true, loop.now() + INTERVAL, self.driver.applied + digests.STEP
  ask(self, leader, function(answer)
    self.asking = false
    if own and own == self.digests and type(answer) == "table" then
      compare_digest(self, own, answer)
    end
  end, "digest", from, to, self.suspect ~= nil)
end

-- ---------------------------------------------------------------- verification

local function take_verdict(self, index, reason, rows, is_complete)
  local driver = self.driver
  if is_complete and not reason and index >= (self.suspect or 0) then
    set_note(driver, "source", nil)
    set_note(driver, "expendable", nil)
  end
  self.suspect, self.recheck_at = self.suspect and self.suspect > index and self.suspect or nil, loop.now() + RECHECK
  if reason and not rows and not is_complete and driver.health.causes.outvoted then
    return -- a comparison with only some voters does not overturn the majority's verdict
  end
  local is_outvoted = reason and rows
  if reason and rows and not driver.health.causes.outvoted then
    self.repair:report(reason, rows)
  elseif not reason and driver.health:is_diverged() then
    logger.info("raft: the data of this member match the majority's again, as of entry %d", index)
  end
  driver:keep_cause(is_outvoted and "outvoted" or "disputed", reason)
  driver:keep_cause(is_outvoted and "disputed" or "outvoted", nil)
end

local function send_verdicts(self, run)
  local members, voters = run:compared()
  local delivered = {}
  for _, member in ipairs(members) do
    local reason = member.differing > 0 and ("the data of %s have diverged: %d %s as of entry %d")
      :format(member.id, member.differing, member.differing == 1 and "row differs" or "rows differ", run.index)
    if reason or voters >= self.driver.core.config.quorum then -- agreement with a minority proves nothing
      local event = task.event()
      delivered[#delivered + 1] = event
      ask(self, member.id, function()
        event:resolve(true)
      end, "verdict", run.index, reason, reason and run:differences_of(member.id) or false,
        voters == #self.driver.core.config.voters)
    end
  end
  for _, event in ipairs(delivered) do
    event:wait()
  end
end

local function log_result(self, run)
  local parts = {}
  for _, member in ipairs(run.members) do
    if member.failure then
      parts[#parts + 1] = ("%s could not be compared (%s)"):format(member.id, member.failure)
    elseif member.differing > 0 then
      parts[#parts + 1] = ("%s has diverged"):format(member.id)
    end
  end
  local text = table.concat(parts, "; ")
  if text ~= "" and text ~= self.logged then
    logger.warn("raft: verification at entry %d: %s", run.index, text)
  end
  self.logged = text
end

local function finish(self, run)
  run:compare()
  for _, member in ipairs(run.members) do
    ask(self, member.id, ignore, "contents", "release", run.run)
  end
  send_verdicts(self, run)
  log_result(self, run)
end

local function begin(self, is_automatic)
  local driver = self.driver
  local name = ("%s/%x"):format(driver.id, loop.random(0, math.maxinteger))
  local run = verification.new(name, driver.core, function(id, fn, ...)
    ask(self, id, fn, "contents", ...)
  end, self.contents.essence)
  table.insert(self.runs, 1, run)
  self.runs[KEPT_RUNS + 1] = nil
  run:pin()
  self.task = task.spawn(function()
    local _ <close> = setmetatable({}, { __close = function()
      self.task, self.wanted = nil, false
      if is_automatic then
        self.verify_at = loop.now() + math.max(MIN_PAUSE, run.rows * PAUSE_PER_ROW)
      end
    end })
    finish(self, run)
    run.done = true
  end)
  return run
end

---To be called several times a second.
function methods:tick()
  local driver, now = self.driver, loop.now()
  local core = assert(driver.core)
  self.contents:tick()
  self.rebuild:tick()
  self.repair:tick()
  if driver.closed then
    return
  elseif driver.health:is_diverged() and now >= self.recheck_at then
    self.suspect = self.suspect or driver.applied
  end
  if core.role ~= "leader" or next(driver.snapshots.transfers) then
    self.verify_at = math.max(self.verify_at, now + SETTLE)
  elseif (self.wanted or self.suspect) and not self.task and now >= self.verify_at then
    begin(self, true)
  end
  local is_due = now >= self.check_at or driver.applied >= self.check_index
  if is_due and core.leader and core.leader ~= driver.id and not self.asking then
    report_to_leader(self, core.leader)
  end
end

-- ---------------------------------------------------------------- requests of members

local requests = {}

---@param self lunode.raft.integrity
function requests.digest(self, _, reply, from, to, suspect)
  self.wanted = self.wanted or suspect == true
  if not self.digests or math.type(from) ~= "integer" or math.type(to) ~= "integer" then
    return reply(false)
  end
  from, to = self.digests:narrow(from, to)
  reply { from, to, from < to and self.digests:between(from, to) }
end

---@param self lunode.raft.integrity
function requests.contents(self, from, reply, verb, run, argument)
  local health = self.driver.health
  if verb == "pin" and self.rebuild.state == "running" then
    return reply(false, "it is being rebuilt")
  elseif verb == "pin" and (health.is_halted or health.causes.outdated or health.causes.forked) then
    return reply(false, health:problem())
  end
  self.contents:answer(verb, run, argument, function(own, err)
    local driver = self.driver
    local is_from_older = verb == "list" and own and from ~= driver.id and driver.core.leader == from
      and driver.transport:format_of(from) < driver.options.format
    if not is_from_older then
      return reply(own, err)
    end
    ask(self, from, function(theirs)
      self.contents:adopt_hints(own, theirs)
      reply(own)
    end, "contents", verb, run, argument)
  end)
end

---@param self lunode.raft.integrity
function requests.verdict(self, _, reply, index, reason, rows, is_complete)
  if math.type(index) == "integer" then
    take_verdict(self, index, type(reason) == "string" and reason or nil, type(rows) == "table" and rows or nil,
      is_complete == true)
  end
  reply(true)
end

---@param self lunode.raft.integrity
function requests.verify(self, _, reply, name)
  for i, run in ipairs(self.runs) do
    if run.run == name and (run.done or i == 1 and self.task) then
      return reply(run:report())
    end
  end
  if name then
    reply(false, ("ERR the verification was interrupted on %s; begin another one"):format(self.driver.id))
  elseif self.driver.core.role ~= "leader" then
    reply(false, "TRYAGAIN the leader has changed")
  elseif self.task then
    reply(false, "TRYAGAIN another verification is running")
  else
    reply(begin(self, false):report())
  end
end

---@param self lunode.raft.integrity
function requests.rebuild(self, from, reply)
  local refusal = self.rebuild:start(from)
  reply(not refusal, refusal, true, true)
end

---@param self lunode.raft.integrity
function requests.snapshot(self, from, reply, index)
  if math.type(index) == "integer" then
    rebuild.send(self.driver, from, index)
  end
  reply(true)
end

---Answers a member's request, now or later.
---@param from string
---@param reply fun(result: any, err: string?, definite: boolean?, passing: boolean?)
---@param name any
---@param ... any
function methods:answer(from, reply, name, ...)
  if not requests[name] then
    return reply(false, "it does not understand the request", true)
  end
  requests[name](self, from, reply, ...)
end

-- ---------------------------------------------------------------- requests of operators

---Begins a verification, or reports on one.
---@param name? string  of the run, from an earlier report
---@param fn fun(report: any[]?, refusal: string?)  called once, later; a refusal begins with an error code
function methods:verify(name, fn)
  local core = self.driver.core
  local coordinator = core and (name and name:match "^(.*)/" or core.leader)
  local function finish_later(report, err)
    loop.defer(function()
      fn(report or nil, not report and tostring(err) or nil)
    end)
  end
  if not core or not coordinator then
    return finish_later(nil, "CLUSTERDOWN there is no leader")
  elseif coordinator ~= core.leader and not core.config.members[coordinator] then -- the configuration here may be old
    return finish_later(nil, "ERR there is no such verification")
  end
  ask(self, coordinator, function(report, err, definite)
    if not report and not tostring(err):find "^%u+ " then
      -- An older leader refuses for certain; a lost connection may come back.
      err = ("%s %s: %s"):format(report == false and definite and "ERR" or "TRYAGAIN", coordinator, err)
    end
    finish_later(report, err)
  end, "verify", name or false)
end

---On the leader: has a follower begin to rebuild its store from this member's.
---@param id string
---@param source? string  the member that the operator wants the data from
---@param fn fun(ok: boolean, text: string?, definite: boolean?, passing: boolean?)  called once, later
function methods:begin_rebuild(id, source, fn)
  local driver = self.driver
  local refusal, passing
  local chosen = source ~= id and driver.core.peers[source]
  if not driver.core.config.members[id] then
    refusal = ("%s is not a member"):format(id)
  elseif chosen and chosen.voter then -- the operator's choice overrules a verdict, which would keep it from leading
    ask(self, chosen.id, ignore, "verdict", driver.applied, false)
    driver:transfer(chosen.id, ignore)
    refusal, passing = ("%s has to become the leader first, which it cannot while it is damaged"):format(source), true
  elseif driver.core.role ~= "leader" or source and source ~= driver.id then
    refusal = ("%s is not the leader, and only the leader sends snapshots"):format(source or driver.id)
  elseif id == driver.id then
    refusal = ("%s is the leader; transfer the leadership to the member whose data are right"):format(id)
  elseif driver.health:is_diverged() and not source then
    refusal = ("the leader %s has diverged; name it as the source to copy its data anyway"):format(driver.id)
  else
    return ask(self, id, function(ok, text, ...)
      fn(ok == true, text and ("%s: %s"):format(id, text), ...)
    end, "rebuild")
  end
  loop.defer(function()
    fn(false, refusal, true, passing)
  end)
end

return M
