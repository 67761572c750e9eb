-- Timers with a schedule: their times in zones and at DST changes, and their runs across restarts.

local calendar = require "lunode.service.jobs.calendar"
local days = require("lunode.util.calendar").days
local kit = require "spec.service.kit"
local service = require "lunode.service"
local zones = require "lunode.service.jobs.zone"

local function utc(text)
  local year, month, day, hour, minute = text:match "(%d+)-(%d+)-(%d+) (%d+):(%d+)"
  return days(year + 0, month + 0, day + 0) * 86400 + hour * 3600 + minute * 60
end

describe("a schedule", function()
  local BERLIN = "Europe/Berlin"
  for _, case in ipairs {
    { "is in UTC by default", { at = "3:00" }, "2030-01-01 03:00", "2030-01-02 03:00" },
    { "runs at the change if DST skips its time", { at = "02:30", zone = BERLIN },
      "2030-03-30 00:00", "2030-03-30 01:30", "2030-03-31 01:00", "2030-04-01 00:30" },
    { "runs once if DST repeats its time", { at = "02:30", zone = BERLIN },
      "2030-10-26 12:00", "2030-10-27 00:30", "2030-10-28 01:30" },
    { "is not repeated from within the repeated hour", { at = "02:30", zone = BERLIN },
      "2030-10-27 01:10", "2030-10-28 01:30" },
    { "runs in the repeated hour if it is hourly", { cron = "30 * * * *", zone = BERLIN },
      "2030-10-27 00:00", "2030-10-27 00:30", "2030-10-27 01:30", "2030-10-27 02:30" },
    { "has no extra run for a skipped hour if it is hourly", { cron = "30 * * * *", zone = BERLIN },
      "2030-03-31 00:00", "2030-03-31 00:30", "2030-03-31 01:30" },
    { "takes names, ranges and steps", { cron = "0-30/30 9 * Jan,feb fri-sun" },
      "2030-02-24 09:00", "2030-02-24 09:30", "2031-01-03 09:00" },
    { "needs one of two restricted days", { cron = "0 0 13 * 7" },
      "2030-02-09 00:00", "2030-02-10 00:00", "2030-02-13 00:00", "2030-02-17 00:00" },
    { "waits eight years for a leap day", { cron = "0 0 29 2 *" }, "2096-02-29 00:00", "2104-02-29 00:00" },
  } do
    it(case[1], function()
      local parsed = assert(calendar.parse(case[2]))
      for i = 4, #case do
        assert.equal(case[i], os.date("!%F %R", calendar.next(parsed, utc(case[i - 1]))))
      end
    end)
  end

  it("has the offsets that zdump reports, also after a file's last transition", function()
    for _, name in ipairs {
      BERLIN, "America/New_York", "America/Nuuk", "America/Santiago", "Australia/Lord_Howe", "Europe/Dublin",
      "Africa/Casablanca", "Asia/Jerusalem", "Pacific/Chatham",
    } do
      local zone, count = assert(zones.load(name)), 0
      local dump <close> = assert(io.popen("zdump -V -c 2020,2060 " .. name))
      for month, day, hour, minute, second, year, offset in
        dump:read "a":gmatch " (%a+) +(%d+) (%d+):(%d+):(%d+) (%d+) UT =[^\n]*gmtoff=(%-?%d+)" do
        month = ("JanFebMarAprMayJunJulAugSepOctNovDec"):find(month) // 3 + 1
        local time = days(year + 0, month, day + 0) * 86400 + hour * 3600 + minute * 60 + second
        assert.equal(offset + 0, (zones.period(zone, time)), ("%s at %d"):format(name, time))
        count = count + 1
      end
      assert.is_true(count > 8, name)
    end
  end)

  it("is refused with the reason if it cannot be right", function()
    for _, case in ipairs {
      { "the hour must be", at = "24:00" }, { "expected { at", at = "noon" }, { "five fields", cron = "* * * *" },
      { "expected { at", at = "1:00", cron = "* * * * *" }, { "expected { at", at = "1:00", tz = "UTC" },
      { "the minute must be", cron = "*/0 * * * *" }, { "the minute must be", cron = "5/2 * * * *" },
      { "the month must be", cron = "* * * ebm *" }, { "matches no date", cron = "0 0 30 2 *" },
      { "at most 256 bytes", cron = ("1,"):rep(1e6) .. "1 * * * *" },
      { "no usable time zone .*Europe/Nowhere", at = "1:00", zone = "Europe/Nowhere" },
      { "no usable time zone", at = "1:00", zone = "Europe" }, { "tz database", at = "1:00", zone = "localtime" },
      { "tz database", at = "1:00", zone = "Etc/../UTC" },
    } do
      local expected = table.remove(case)
      local _, err = pcall(service.define, { name = "s", private = { job = print }, timers = { job = case } })
      assert.matches("timers.job: .*" .. expected, err)
    end
  end)
end)

describe("a timer", function()
  local function fields(schedule)
    return "timers = { job = " .. schedule .. [[ },
      read = { runs = function(ctx) return ctx.store:get "runs" or {} end },
      write = { jam = function(ctx, is_jammed) ctx.store:put("jammed", is_jammed) end },
      private = { job = function(ctx, time)
        local runs = ctx.store:get "runs" or {}
        runs[#runs + 1] = { now = ctx.now, time = time }
        ctx.store:put("runs", runs)
        return nil, ctx.store:get "jammed" and "jammed" or nil
      end }]]
  end

  sim_it("keeps its interval although the member restarts more often", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script(fields "10"), { members = 1 })
    for _ = 1, 5 do
      world:run(7)
      world:restart "n1"
    end
    local runs = cluster:run(function(client) return client:runs() end)
    assert.equal(3, #runs)
    assert.near(20.5, runs[3].now - runs[1].now, 0.5)
  end)

  sim_it("runs once after downtime, keeps its last failure, and starts afresh with a new schedule", { seeds = 1 },
    function(world)
      local cluster = kit.start(world, kit.script(fields '{ cron = "* * * * *" }'), { members = 1 })
      local function call(name, ...)
        local args = { ... }
        return cluster:run(function(client) return client:call(name, args) end)
      end
      cluster:settle()
      world:run(61)
      world:kill "n1"
      world:run(600)
      world:restart "n1"
      world:run(2)
      local runs = call "runs"
      assert.same({ 0, runs[1].time + 60 }, { runs[1].time % 60, runs[2].time, runs[3] })
      assert.near(runs[1].time, runs[1].now, 0.1)
      call("jam", true)
      world:run(120)
      local failures = call "service.failures"
      assert.same({ "job", "EHANDLER: jammed" }, { failures[1].name, failures[1].error, failures[2] })
      call("jam", false)
      call("service.failures", "RETRY", failures[1].id)
      world:run(0.5)
      assert.equal(failures[1].args[1], call("runs")[3].time)
      world:kill "n1"
      world:run(7200)
      cluster.files.n1 = kit.source(fields(("{ at = %q }"):format(os.date("!%R", runs[1].time + 3600))))
      world:restart "n1"
      world:run(5)
      for _, run in ipairs(call "runs") do
        assert.not_equal(runs[1].time + 3600, run.time)
      end
    end)
end)
