-- Feature flags. An application keeps a local copy of them, which a watch brings up to date as soon as one changes.
--
--   lunode run examples/flags.lua --data flags --http-listen 127.0.0.1:8080
--   curl -N '127.0.0.1:8080/service.watch?prefix=flag/'
--   curl 127.0.0.1:8080/set -d '["dark_mode", 25]'
--
-- Rows: flag/NAME → { percent, version }
local hash = require "lunode.hash"
local service = require "lunode.service"

local function row_of(name)
  if type(name) ~= "string" or not name:find "^[%w_.-]+$" then
    error { code = "EINVAL", message = "the name of a flag must consist of letters, digits, _, . and -" }
  end
  return "flag/" .. name
end

return service.define {
  name = "flags",
  watch = { "flag/" },
  keys = { set = 1, remove = 1, enabled = 1 }, -- so that an ACL can give a team its own flags
  arguments = { set = { "string", { name = "percent", type = "number", min = 0, max = 100 }, "number?" } },
  write = {
    -- Turns a flag on for a percentage of the users. With `seconds` it expires, and watchers see a deletion.
    set = function(ctx, name, percent, seconds)
      local before = ctx.store:get(row_of(name))
      local flag = { percent = percent, version = before and before.version + 1 or 1 }
      ctx.store:put(row_of(name), flag, seconds)
      return flag.version
    end,
    remove = function(ctx, name)
      ctx.store:delete(row_of(name))
    end,
  },
  read = {
    -- A user who has a flag keeps it when the percentage grows.
    enabled = function(ctx, name, user)
      local flag = ctx.store:get(row_of(name))
      return flag ~= nil and hash.of(0, name, tostring(user)) % 100 < flag.percent
    end,
  },
}
