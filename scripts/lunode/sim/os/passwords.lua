-- lunode.password_io in a simulated world. A new hash is a real one with Argon2id's lowest cost and a salt from the
-- seed, so it is cheap, reproducible, and valid outside the simulator too. Each job takes a real one's simulated time.

local base64 = require "lunode.base64"

local M = {}

local SECONDS = 0.1

local function unpadded(bytes)
  return (base64.encode(bytes):gsub("=", ""))
end

---@param node lunode.sim.node
---@return table
function M.module(node)
  local mac, loop, idle_at = require "lunode.mac", node:require "lunode.loop", 0
  return {
    run = function(password, hash, callback)
      idle_at = math.max(idle_at, loop.now()) + SECONDS -- one thread runs the jobs in order
      node.loop:internal_timer(idle_at - loop.now(), function()
        if hash then
          return callback(mac.verify_password(hash, password))
        end
        local salt = ("%016x"):format(loop.random(0, math.maxinteger))
        callback(("$argon2id$v=19$m=8,t=1,p=1$%s$%s"):format(unpadded(salt), unpadded(mac.weak_argon2(password, salt))))
      end)
    end,
  }
end

return M
