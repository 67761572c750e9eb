-- Members of a service as real processes on this machine, for specs that kill them.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local M = {}

---@class spec.services
---@field dir string
---@field addresses string[]  for clients
---@field nodes table[]       processes
---@field data fun(i: integer): string
---@field start fun(i: integer)
---@field kill fun(i: integer)  with SIGKILL, and starts it again

---Starts members of a service.
---@param script string
---@param count? integer  (default 3)
---@param ... string|fun(i: integer): string[]  further options for each
---@return spec.services
function M.start(script, count, ...)
  local dir, members, more = tmp.dir(), {}, { ... }
  local self = { dir = dir, addresses = {}, nodes = {} }
  for i = 1, count or 3 do
    members[i], self.addresses[i] = ("n%d=127.0.0.1:%d"):format(i, ports.free()), "127.0.0.1:" .. ports.free()
  end
  function self.data(i)
    return ("%s/n%d"):format(dir, i)
  end
  function self.start(i)
    local words = {
      lunode.bin, "run", script, "--data", self.data(i), "--listen", self.addresses[i],
      "--id", "n" .. i, "--cluster-listen", members[i]:match "=(.*)", "--cluster-init", table.concat(members, ","),
    }
    for _, option in ipairs(more) do
      local own = type(option) == "function" and option(i) or { option }
      table.move(own, 1, #own, #words + 1, words)
    end
    self.nodes[i] = process.start(words)
  end
  function self.kill(i)
    self.nodes[i]:kill "KILL"
    self.nodes[i]:wait(10)
    self.start(i)
  end
  for i = 1, #members do
    self.start(i)
  end
  return self
end

return M
