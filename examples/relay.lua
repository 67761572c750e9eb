-- A webhook relay. Each subscriber gets the events of its topic signed, in order, and at most `rate` per second. One
-- that is silent or failing delays only its own events. Undeliverable events are kept for a week.
--
--   lunode run examples/relay.lua --data relay --http-listen 127.0.0.1:8080 --signing-key-file key.txt
--   curl -d '["orders", "http://127.0.0.1:9000/hook"]' 127.0.0.1:8080/subscribe
--   curl -d '["orders", "order 17 is paid"]' 127.0.0.1:8080/publish
--
-- The relay posts to any URL that a client subscribes, so allow `subscribe` only to trusted users.
local crypto = require "lunode.crypto"
local http = require "lunode.http"
local service = require "lunode.service"

return service.define {
  name = "relay",
  settings = { signing_key = service.secret, rate = 5.0, attempts = 20 },
  timers = { purge = { at = "03:00", zone = "Europe/Berlin" } },
  write = {
    subscribe = function(ctx, topic, url) ctx.store:put(("to/%q/%s"):format(topic, url), url) end,
    publish = function(ctx, topic, body)
      if type(body) ~= "string" then error { code = "EINVAL", message = "the body must be a string" } end
      local settings = service.settings
      for _, url in ctx.store:scan_prefix(("to/%q/"):format(topic)) do
        ctx:effect("post", { url, body },
          { queue = url, rate = settings.rate, attempts = settings.attempts, timeout = 10, failed = "bury" })
      end
    end,
  },
  private = {
    bury = function(ctx, url, body, err)
      ctx.store:put("dead/" .. ctx:id(), { url = url, body = body, error = err.message, at = ctx.now })
    end,
    purge = function(ctx, time)
      for row, event in ctx.store:scan_prefix "dead/" do
        if event.at < time - 7 * 86400 then ctx.store:delete(row) end
      end
    end,
  },
  read = {
    dead = function(ctx)
      local events = {}
      for _, event in ctx.store:scan_prefix("dead/", { limit = 100 }) do events[#events + 1] = event end
      return events
    end,
  },
  effects = {
    post = function(id, url, body) -- it may run twice, so subscribers deduplicate by the id
      local signature = crypto.hex(crypto.hmac(service.settings.signing_key, id .. "." .. body))
      local response = assert(http.request("POST", url, {
        body = body, headers = { ["Webhook-Id"] = id, ["Webhook-Signature"] = signature },
      }))
      if response.status >= 300 then
        error { message = "HTTP " .. response.status, retry_after = response.headers["retry-after"] }
      end
    end,
  },
}
