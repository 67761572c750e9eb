-- Collects events over HTTP, for clients that have a JSON Web Token. Its spec: spec/examples/events_spec.lua
--   openssl rand -hex 32 > key
--   lunode run examples/events.lua --data events --key-file key
--   CLAIMS="{ sub = 'ann', aud = 'events', exp = os.time() + 3600 }"
--   TOKEN=$(lunode repl -e "print(require('lunode.jwt').sign($CLAIMS, '$(cat key)'))")
--   echo '[{"time": "2027-01-02T14:03:20+01:00", "text": "hello"}]' | gzip |
--     curl localhost:8080/events -H "Authorization: Bearer $TOKEN" -H "Content-Encoding: gzip" --data-binary @-
--   curl --compressed "localhost:8080/events?since=2027-01-01T00:00:00Z" -H "Authorization: Bearer $TOKEN"
local crypto = require "lunode.crypto"
local date = require "lunode.date"
local http = require "lunode.http"
local jwt = require "lunode.jwt"
local logger = require "lunode.logger"
local service = require "lunode.service"

local MAX_LISTED = 1000

local function log(request, proceed)
  local body, status, headers = proceed()
  logger.info("%s %d", request.route or "no route", status)
  return body, status, headers
end

local function authenticate(request, proceed)
  local token = http.authorization(request)
  local claims, err = jwt.verify(token, service.settings.key, { audience = "events" })
  if not claims or type(claims.sub) ~= "string" then
    return { error = err or "the token has no sub" }, 401, { ["WWW-Authenticate"] = "Bearer" }
  end
  request.user = crypto.hex(crypto.digest("sha256", claims.sub)) -- no user's prefix starts with another's
  return proceed()
end

local function serve(node)
  local function call(name, args, key)
    local result, err = node:call(name, args, { key = key })
    if err then
      return { error = err.message }, err.code == "EINVAL" and 400 or 503
    end
    return result
  end
  assert(http.listen(node.host .. ":" .. service.settings.port, {
    ["POST /events"] = function(request)
      local key = request.headers["idempotency-key"]
      return call("add", { request.user, request:json() }, key and request.user .. key)
    end,
    ["GET /events"] = function(request)
      return call("list", { request.user, request.query.since or "1970-01-01T00:00:00Z" })
    end,
  }, { middleware = { log, authenticate }, compress = true, max_body = 1 << 20 }))
end

-- In UTC and with a fixed width, so that the rows sort by time.
local function normalize(text)
  local time, err, code = date.parse(text)
  if not time or time < 0 or time > 1e11 then
    error { message = err or "the time is out of range", code = code or "EINVAL" }
  end
  return date.format(time, 3)
end

-- Both operations are private, so the other ports of a member offer no way around the token.
return service.define {
  name = "events", settings = { port = 8080, key = service.secret }, serve = serve,
  private = {
    add = function(ctx, user, events)
      if type(events) ~= "table" or not events[1] then
        error { message = "send a list of events", code = "EINVAL" }
      end
      for _, event in ipairs(events) do
        event.time, event.id = normalize(type(event) == "table" and event.time), crypto.uuid(7)
        ctx.store:put(user .. event.time .. event.id, event)
      end
      return { added = #events }
    end,
  },
  private_read = {
    list = function(ctx, user, since)
      local events = {}
      for _, event in ctx.store:scan(user .. normalize(since), user .. "~") do
        events[#events + 1] = event
        if #events == MAX_LISTED then break end
      end
      return events
    end,
  },
}
