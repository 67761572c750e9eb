-- tables_tarantool.lua HOST:PORT DIRECTORY memtx|vinyl: the same contacts in Tarantool, synced before each reply.
-- luacheck: globals box ins fnd
---@diagnostic disable: undefined-global, lowercase-global
box.cfg {
  listen = arg[1], work_dir = arg[2], wal_mode = "fsync", log_level = 3, checkpoint_interval = 0, memtx_memory = 2 ^ 30,
  feedback_enabled = false,
}
box.once("schema", function()
  local space = box.schema.space.create("contacts", {
    engine = arg[3],
    format = { { "id", "string" }, { "email", "string" }, { "team", "string" }, { "age", "integer" } },
  })
  space:create_index("id", { parts = { "id" } })
  space:create_index("email", { parts = { "email" } })
  space:create_index("by_age", { parts = { "team", "age" }, unique = false })
  box.schema.user.grant("guest", "read,write,execute", "universe")
end)
local contacts = box.space.contacts
local by_email = contacts.index.email

local function email_of(key)
  return key:reverse() .. "@example.com"
end

function ins(key)
  contacts:insert { key, email_of(key), key:sub(-3), tonumber(key) % 97 }
  return 1
end

function fnd(key)
  return by_email:get(email_of(key))[4]
end

print("listening on " .. arg[1])
io.stdout:flush()
