-- The map as custom commands. kv has no migrations, so version 2 converts a record when it reads it. Nor has it
-- settings for scripts, so they come from the environment.

package.path = "lib/?.lua;" .. package.path
local edition = require "edition"
local kv = require "lunode.kv"
local policy = require "policy"
local records = require "records"
local resp = require "lunode.resp"

local settings = { region = os.getenv "LUNODE_REGION", signing_key = os.getenv "LUNODE_SIGNING_KEY" }

local function read(ctx, key)
  local record = ctx.db:get(key)
  if record and edition.shape == 2 and record:find "^%[" then
    return records.convert(record)
  end
  return record
end

local function write(ctx, key, old, text)
  local record, length = records.append(old, text, edition.shape)
  ctx:call("SET", key, record)
  if not policy.allows(text) then
    error(resp.error "TOOLONG the text is too long", 0) -- must undo the SET
  end
  return length
end

kv.command("MAP.PUT", { arity = 3, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx, key, text)
  return write(ctx, key, nil, text)
end })

kv.command("MAP.APPEND", { arity = 3, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx, key, text)
  return write(ctx, key, read(ctx, key), text)
end })

kv.command("MAP.GET", { arity = 2, flags = { "readonly" }, keys = { 1, 1, 1 }, run = function(ctx, key)
  return records.decode(read(ctx, key), edition.shape)
end })

kv.command("LABEL", { arity = 1, flags = { "readonly" }, run = function()
  return policy.label(settings)
end })
