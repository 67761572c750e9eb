-- What a member does about its own health: it gives up the leadership, and has itself rebuilt (rebuild.lua) once a
-- verification has shown that a majority of the voters has the leader's rows. Part of integrity.lua.
--
-- An outdated member has forgotten votes and acknowledgements. It ignores all Raft messages until enough other members
-- have answered (witnesses.lua). Their highest term bounds its forgotten votes, and their most advanced log (the floor)
-- bounds its forgotten entries. It then votes only in later terms and for logs that reach the floor, and is sound again
-- when its own log does.

local collections = require "lunode.collections"
local file = require "lunode.file"
local healths = require "lunode.raft.health"
local logger = require "lunode.logger"
local loop = require "lunode.loop"
local sorted = require "lunode.sorted"
local witnesses = require "lunode.raft.repair.witnesses"

local M = {}

---At most `attempts` rebuilds begin automatically in `window` seconds: a cause that persists needs an operator.
---One that has removed damage stops counting when the new store has passed a scrub.
M.limits = { attempts = 5, window = 3600 }

local SURVEY_INTERVAL, SURVEY_TIMEOUT = 0.5, 1 -- seconds
-- Seconds before a rebuild begins, in which status and probes show the cause; each further attempt waits longer.
local GRACE = 5
local POLL = 0.1 -- seconds between two requests for the report of a verification
local RETRY, RETRY_FACTOR = 10, 10 -- after one without a confirmation: seconds, and times its duration
local REPORTS = 3 -- heartbeats
local STUCK = 20 -- election timeouts for which a halted member leads before it stops
local REPORT, KEPT_REPORTS = "/repair-report.txt", 10

---@class lunode.raft.repair
---@field is_running boolean  the rebuild in progress is an automatic one
---@field is_doubtful boolean  a copy was among the voters that confirmed its source
---@field private admin lunode.raft.admin
---@field private driver lunode.raft.driver
---@field private rebuild lunode.raft.rebuild
---@field private attempts number[]  when they began, oldest first
---@field private scrubs integer?  passes before the last attempt ended, if that was for damage
---@field private since number?  when a repair became necessary, or the last attempt ended
---@field private verify_at number  when the leader may be asked for the next verification
---@field private is_unconfirmed boolean  the last one has not confirmed the leader's rows
---@field private survey_at number
---@field private logged string?  the obstacle that the log already names
---@field private hand_over_at number
---@field private stuck_since number?
---@field private lost_at number  when a heartbeat last showed that the leader counts on entries that are not here
---@field private reports string[]
local methods = {}
local metatable = { __index = methods, __name = "lunode.raft.repair" }

---@param admin lunode.raft.admin
---@param driver lunode.raft.driver
---@param rebuild lunode.raft.rebuild
---@return lunode.raft.repair
function M.new(admin, driver, rebuild)
  return setmetatable({
    admin = admin, driver = driver, rebuild = rebuild, is_running = false, attempts = {}, since = nil, scrubs = nil,
    survey_at = 0, hand_over_at = 0, stuck_since = nil, lost_at = -math.huge, reports = {},
    verify_at = 0, is_unconfirmed = false, is_doubtful = false, logged = nil,
  }, metatable)
end

local function quote(bytes)
  return type(bytes) == "string" and '"' .. bytes:gsub('[%c"\\\128-\255]', function(char)
    return ("\\x%02x"):format(char:byte())
  end) .. '"' or "missing"
end

---Adds to the report in the data directory. The log does not get the rows, which are users' data.
---@param reason string
---@param rows? any[]  row, its value here, the majority's value; and so on
function methods:report(reason, rows)
  local lines = { ("time %d, entry %d: %s"):format(loop.time() // 1, self.driver.applied, reason) }
  rows = rows or {}
  for i = 1, #rows, 3 do
    lines[#lines + 1] = ("row %s\n  here      %s\n  majority  %s"):format(quote(rows[i]), quote(rows[i + 1]),
      quote(rows[i + 2]))
  end
  table.insert(self.reports, 1, table.concat(lines, "\n") .. "\n")
  self.reports[KEPT_REPORTS + 1] = nil
  file.write(self.driver.options.dir .. REPORT, table.concat(self.reports, "\n"), {
    mode = "0600",
    callback = function(_, err)
      if err then
        logger.warn("raft: the repair report cannot be written: %s", err)
      end
    end,
  })
end

-- ---------------------------------------------------------------- an older disk image

---The leader counts on an entry that is not in the log.
---@param index integer
function methods:has_lost(index)
  self.lost_at, self.rebuild.least = loop.now(), index
  if not self.driver.health.causes.outdated then
    self.driver:keep_cause("outdated", ("%s has acknowledged entry %d and no longer has it, so its directory is an "
      .. "older copy"):format(self.driver.id, index))
  end
end

---@return lunode.raft.config  the current one, as far as the answers show
local function recall(driver, answers)
  local core, health = driver.core, driver.health
  local found = witnesses.weigh({
    id = driver.id, config = core.config, last = core.log.last, last_term = core.log.last_term,
  }, answers)
  health.lacks_voters = found.lacks_voters and not health.floor
  if found.floor and not health.floor then
    health.floor = found.floor
    driver:step { type = "recall", term = found.term }
  end
  return found.config
end

local function has_reached_floor(driver)
  local floor, log = driver.health.floor, driver.core.log
  local term = floor and log:term(log.persisted)
  return term and (term > floor.term or term == floor.term and log.persisted >= floor.index)
end

-- ---------------------------------------------------------------- rebuilding

local function is_sound(own)
  return not (own.diverged or own.rebuild == "running" or own.role == "starting")
end

local function obstacle(self, answers, config)
  local driver, sound, has_source = self.driver, 0, false
  for _, own in ipairs(answers) do -- a diverged member is still a witness for most rows
    local has_rows = is_sound(own) or own.state == "diverged" and own.leader ~= ""
    sound = sound + (has_rows and config:is_voter(own.id) and 1 or 0)
    has_source = has_source or is_sound(own) and own.role == "leader"
  end
  while self.attempts[1] and self.attempts[1] + M.limits.window < loop.now() do
    table.remove(self.attempts, 1)
  end
  if not driver.options.self_repair then
    return driver.health.obstacle -- as the driver has set it
  elseif #self.attempts >= M.limits.attempts then
    return ("self-repair has paused after %d attempts, so check the disk"):format(#self.attempts)
  elseif sound < config.quorum or not has_source then
    return healths.NO_MAJORITY
  end
end

local function is_confirmed(self, report, leader)
  if report["leader-confirmed"] then
    return report["leader-confirmed"] == "yes"
  end
  local agreeing, has_leader = 0, false -- an older release does not say
  for _, list in ipairs(report.members) do
    local member = collections.map_of(list)
    agreeing = agreeing + (member.result == "ok" and member.voter == "yes" and 1 or 0)
    has_leader = has_leader or member.result == "ok" and member.id == leader
  end
  return has_leader and agreeing >= self.driver.core.config.quorum
end

-- The leader may have a wrong row that nobody has noticed. With a copy here, it would outvote the member that is right.
local function verify_and_rebuild(self, leader, cause)
  local driver, began = self.driver, loop.now()
  local function on_report(list)
    local report = list and collections.map_of(list)
    if driver.closed then
      return
    elseif report and report.state == "running" then
      return loop.timer(POLL, function()
        if not driver.closed then
          self.admin:verify(report.run, on_report)
        end
      end)
    end
    local now = loop.now()
    self.is_unconfirmed = report ~= nil and not is_confirmed(self, report, leader)
    self.verify_at = self.is_unconfirmed and now + math.max(RETRY, RETRY_FACTOR * (now - began)) or now
    if report and not self.is_unconfirmed and driver.health.needs_repair and self.rebuild.state ~= "running"
      and not self.rebuild:start(leader) then
      self.attempts[#self.attempts + 1], self.is_running, self.is_doubtful = now, true, report["has-copies"] == "yes"
      self:report(("rebuilding from %s because %s"):format(leader, cause))
    end
  end
  self.verify_at = math.huge
  self.admin:verify(nil, on_report)
end

local function conclude(self, answers)
  local driver, health = self.driver, self.driver.health
  local reason = obstacle(self, answers, health.causes.outdated and recall(driver, answers) or driver.core.config)
  local shown = reason or self.is_unconfirmed and healths.UNCONFIRMED or nil
  local is_due = self.since and loop.now() >= self.since + GRACE -- a member that has just started is still connecting
  if shown and is_due and shown ~= self.logged and driver.options.self_repair then
    logger.warn("raft: %s", shown)
  end
  health.obstacle, self.logged = shown, is_due and shown or nil
  local causes, leader = health.causes, driver.core.leader
  -- A new leader does not count on forgotten entries, and sends them as to any member that lags.
  local cause = causes.blank or causes.halted or causes.outvoted or causes.damaged
    or loop.now() < self.lost_at + driver.options.election_timeout and causes.outdated
  if reason or not (cause and self.since) or loop.now() < self.since + GRACE * (#self.attempts + 1)
    or self.rebuild.state == "running" or loop.now() < self.verify_at then
    return
  end
  for _, own in ipairs(answers) do
    if own.id == leader and is_sound(own) then
      verify_and_rebuild(self, leader, cause)
    end
  end
end

-- Asks the other voters for their status. An outdated member may not know the current members, but they connect to it.
local function survey(self)
  local driver, answers, waits = self.driver, {}, 1
  local function add(own)
    local is_valid = type(own) == "table" and math.type(own.term) == "integer" and math.type(own.last) == "integer"
    answers[#answers + 1], waits = is_valid and own or nil, waits - 1
    if waits == 0 and not driver.closed then
      self.survey_at = loop.now() + SURVEY_INTERVAL
      conclude(self, answers)
    end
  end
  self.survey_at = math.huge
  local ids = { table.unpack(driver.core.config.voters) }
  for _, id in ipairs(driver.health.causes.outdated and sorted.keys(driver.transport.incoming) or {}) do
    ids[#ids + 1] = not (driver.core.config:is_voter(id) or driver:was_removed(id)) and id or nil
  end
  for _, id in ipairs(ids) do
    if id ~= driver.id then
      waits = waits + 1
      self.admin:ask(id, SURVEY_TIMEOUT, add, "status", driver.health.handicap)
    end
  end
  add(nil)
end

---A snapshot has replaced the store.
function methods:was_replaced()
  local health = self.driver.health
  self.scrubs = self.is_running and health.state == "damaged" and health.scrubs or nil
  health.repairs, self.is_running = health.repairs + (self.is_running and 1 or 0), false
end

-- ---------------------------------------------------------------- the leadership

-- A full disk alone is left to requests.lua, which also counts the majority that a new leader would need.
local function lead(self, now)
  local driver, health = self.driver, self.driver.health
  local timeout = driver.options.election_timeout
  local best = health.state ~= "disk full" and now >= self.hand_over_at and (driver.core:successor(health.handicap - 1)
    or health.causes.outvoted and driver.core:successor(health.handicap)) -- it may have right data for the others
  if best then
    self.hand_over_at = now + 2 * timeout
    logger.warn("raft: transferring the leadership to %s, because the state of this member is '%s'", best, health.state)
    driver:step { type = "transfer", to = best }
  elseif self.stuck_since and now > self.stuck_since + STUCK * timeout then
    -- Nobody can serve or repair. The failure may be transient, and a restart applies the entry again.
    driver:fail(health.causes.halted .. "; no member is sound, so restart this one, or restore a backup")
  end
end

---To be called several times a second.
function methods:tick()
  local driver, health, now = self.driver, self.driver.health, loop.now()
  local leads, is_rebuilding = driver.core.role == "leader", self.rebuild.state == "running"
  if has_reached_floor(driver) and now >= self.lost_at + driver.options.election_timeout then
    health.floor, self.rebuild.least = nil, 0
    driver:keep_cause("outdated", nil)
  end
  if self.scrubs and health.scrubs > self.scrubs then
    self.scrubs = nil
    table.remove(self.attempts)
  end
  self.is_running = self.is_running and is_rebuilding
  self.since = health.needs_repair and not is_rebuilding and (self.since or now) or nil
  self.stuck_since = leads and health.is_halted and (self.stuck_since or now) or nil
  if health.is_halted and not health.member then
    return driver:fail(health:advise(health.causes.blank or health.causes.halted))
  elseif not health.needs_repair then
    self.is_unconfirmed = false
    health.obstacle = not driver.options.self_repair and health.obstacle or nil
  elseif now >= self.survey_at and (health.member or health.causes.outdated) then
    survey(self)
  end
  if leads and health.handicap > 0 then
    lead(self, now)
  else -- the others may get the same cause at the same time, and need a moment to report it
    self.hand_over_at = now + REPORTS * driver.options.heartbeat
  end
end

return M
