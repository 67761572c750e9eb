-- service_tarantool.lua HOST:PORT DIRECTORY: the same operations as procedures of Tarantool, synced before each reply.
-- luacheck: globals box add get login pay
---@diagnostic disable: undefined-global, lowercase-global
box.cfg {
  listen = arg[1], work_dir = arg[2], wal_mode = "fsync", log_level = 3, checkpoint_interval = 0,
  feedback_enabled = false,
}
local counters = box.schema.space.create("counters", { if_not_exists = true })
counters:create_index("key", { parts = { 1, "string" }, if_not_exists = true })
box.schema.user.grant("guest", "read,write,execute", "universe", nil, { if_not_exists = true })

local accounts = box.schema.space.create("accounts", { if_not_exists = true })
accounts:create_index("key", { parts = { 1, "string" }, if_not_exists = true })
-- Idempotency keys: the user and the key, the expiry, the arguments, the result. Both servers index them by expiry.
local done = box.schema.space.create("done", { if_not_exists = true })
done:create_index("key", { parts = { 1, "unsigned", 2, "string" }, if_not_exists = true })
done:create_index("expiry", { parts = { 3, "number" }, unique = false, if_not_exists = true })
box.schema.func.create("pay", { if_not_exists = true })
box.schema.user.create("teller", { password = "secret", if_not_exists = true })
box.schema.user.grant("teller", "execute", "function", "pay", { if_not_exists = true })
box.schema.user.grant("teller", "read,write", "space", "accounts", { if_not_exists = true })
box.schema.user.grant("teller", "read,write", "space", "done", { if_not_exists = true })

-- After a restart, Tarantool 2.6 appends to its last log file without O_SYNC. A checkpoint makes it start a new file.
counters:replace { "started", 0 }
box.snapshot()

function add(key)
  local row = counters:get(key)
  local count = (row and row[2] or 0) + 1
  counters:replace { key, count }
  return count
end

function get(key)
  local row = counters:get(key)
  return row and row[2] or 0
end

-- Spares the load generator CHAP-SHA1.
function login()
  box.session.su "teller"
end

local function book(key, amount)
  local row = accounts:get(key)
  local payments = (row and row[3] or 0) + 1
  accounts:replace { key, (row and row[2] or 0) + amount, payments, row and row[4] or "EUR" }
  return payments
end

local time = require("fiber").time

function pay(key, from, to, amount)
  assert(from:sub(1, 4) == "page", "not an account of this user")
  local user = box.session.uid()
  local record = done:get { user, key }
  if record then
    assert(record[4] == from and record[5] == to and record[6] == amount, "the key was used with other arguments")
    return record[7]
  end
  box.begin()
  book("account/" .. to, amount - 1)
  book("account/fees", 1)
  local result = book("account/" .. from, -amount)
  done:insert { user, key, time() + 86400, from, to, amount, result }
  box.commit()
  return result
end

print("listening on " .. arg[1])
io.stdout:flush()
