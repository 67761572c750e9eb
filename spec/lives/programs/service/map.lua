-- The map as a service that speaks the Redis protocol itself. An online migration converts the records.

package.path = "lib/?.lua;" .. package.path
local edition = require "edition"
local policy = require "policy"
local records = require "records"
local resp = require "lunode.resp"
local service = require "lunode.service"

local function write(ctx, key, old, text)
  if not policy.allows(text) then
    return nil, "the text is too long", "ETOOLONG"
  end
  local record, length = records.append(old, text, edition.shape)
  ctx.store:put(key, record)
  return length
end

local function ok()
  return resp.OK
end

local function nullable(result)
  return result or resp.null
end

local FORMATS = { set = ok, append = nullable, del = nullable, get = nullable, stored = nullable, wait = nullable,
  ring = ok }

local function request(client, words)
  local name = words[1]:lower()
  if name == "auth" then
    return client:login(words[2], words[3]) and resp.OK or resp.error "WRONGPASS invalid user or password"
  elseif name == "label" then
    return policy.label(service.settings)
  elseif not FORMATS[name] then
    return resp.error "ERR unknown command"
  end
  client:call(name, { table.unpack(words, 2) }, FORMATS[name])
end

local migrations = {}
if edition.shape == 2 then
  migrations[2] = function(_, record) return records.convert(record) end
end

return service.define {
  name = "map", version = edition.shape, migrate_row = migrations,
  settings = { port = 6379, region = { type = "string" }, signing_key = service.secret },
  write = {
    set = function(ctx, key, text) return write(ctx, key, nil, text) end,
    append = function(ctx, key, text) return write(ctx, key, ctx.store:get(key), text) end,
    del = function(ctx, key)
      local count = ctx.store:get(key) and 1 or 0
      ctx.store:delete(key)
      return count
    end,
    ring = function(ctx, text) return write(ctx, "bell", nil, text) end,
  },
  read = {
    get = function(ctx, key) return records.decode(ctx.store:get(key), edition.shape) end,
    stored = function(ctx, key) return ctx.store:get(key) end,
    wait = function(ctx) return ctx.store:get "bell" or ctx:wait("bell", math.huge) end,
  },
  protocol = {
    port = "port", decoder = "resp", request = request,
    failure = function(_, err) return resp.error(err.code .. " " .. err.message) end,
  },
}
