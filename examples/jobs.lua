-- A job queue. A worker claims a job, and may wait for one. The job is leased to it, and comes back unless the worker
-- acknowledges it in time. After MAX_TRIES leases it is a dead letter.
--
--   lunode run examples/jobs.lua --data jobs --http-listen 127.0.0.1:8080
--   curl 127.0.0.1:8080/claim -d '["mail", 30, 60]'       a lease of 30 s; waits for up to 60 s
--   curl 127.0.0.1:8080/enqueue -d '["mail", "hello"]'
--
-- Rows: ready/QUEUE/POSITION, dead/QUEUE/POSITION and leased/ID → job; head/QUEUE → the row that was claimed last
local service = require "lunode.service"

local LEASE, MAX_TRIES = 30, 5 -- seconds, leases

local function check(value, what)
  return type(value) == "string" and value ~= "" and not value:find "/" and value
    or error({ code = "EINVAL", message = what .. " must be a string without a slash" })
end

-- Ends a lease, and returns its job.
local function take(ctx, id)
  local job = ctx.store:get("leased/" .. check(id, "the id"))
    or error { code = "ENOLEASE", message = "this job is not leased: its lease has expired, or it is done" }
  ctx.store:delete("leased/" .. id)
  ctx:cancel(job.expiry)
  return job
end

local function retry(ctx, id)
  local job = take(ctx, id)
  ctx.store:put((job.tries < MAX_TRIES and "ready/" or "dead/") .. job.queue .. "/" .. ctx:id(), job)
end

return service.define {
  name = "jobs",
  version = 2,
  migrate = function(ctx) -- version 1 kept its leases in other rows: their jobs come back
    for row, job in ctx.store:scan("lease/", "leased0") do
      ctx.store:delete(row)
      if type(job) == "table" then ctx.store:put("ready/" .. job.queue .. "/" .. row:match "[^/]+$", job) end
    end
  end,
  keys = { enqueue = 1, claim = 1, stats = 1 }, -- so that an ACL can give a user its own queues
  write = {
    enqueue = function(ctx, queue, payload)
      local id = ctx:id()
      ctx.store:put("ready/" .. check(queue, "the queue") .. "/" .. id, { queue = queue, payload = payload, tries = 0 })
      return id
    end,
    -- Returns nil if no job arrives within `timeout` seconds (default 0).
    claim = function(ctx, queue, lease, timeout)
      local prefix = "ready/" .. check(queue, "the queue") .. "/"
      -- The scan starts at the head, because it would have to step over each deleted row before it.
      local row, job = ctx.store:scan(ctx.store:get("head/" .. queue) or prefix, prefix .. "~")()
      if not row then
        return ctx:wait(prefix, tonumber(timeout) or timeout or 0) -- Redis clients send numbers as strings
      end
      job.id, job.tries = job.id or row:sub(#prefix + 1), job.tries + 1
      job.expiry = ctx:after(tonumber(lease) or lease or LEASE, "retry", { job.id })
      ctx.store:delete(row)
      ctx.store:put("head/" .. queue, row)
      ctx.store:put("leased/" .. job.id, job)
      return { id = job.id, payload = job.payload, tries = job.tries }
    end,
    ack = function(ctx, id) return take(ctx, id) ~= nil end,
    retry = retry,
  },
  read = {
    stats = function(ctx, queue)
      local count = { ready = 0, dead = 0 }
      for state in pairs(count) do
        for _ in ctx.store:scan_prefix(state .. "/" .. check(queue, "the queue") .. "/") do
          count[state] = count[state] + 1
        end
      end
      return count
    end,
  },
}
