-- A rolling upgrade from the current release, under load, for each kind of node.

local body = require "lunode.test.body"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "lunode.redis"
local releases = require "spec.support.releases"
local rpc = require "lunode.rpc"
local service = require "lunode.service"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local RELEASE = "8d8b2fbf"

local COMMANDS = [[
  require("lunode.kv").command("KEEP", { arity = 2, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx, key)
    return ctx:call("SET", key, "kept")
  end })]]

local SERVICE = [[
  return require("lunode.service").define { name = "keeper",
    write = { keep = function(ctx, key) ctx.store:put(key, "kept") return true end },
    read = { find = function(ctx, key) return ctx.store:get(key) end },
  }]]

local CUSTOM = [[
  return require("lunode.node").define { name = "keeper", start = function(self)
    self.peers:serve {
      put = function(_, key) self.store:put(key, "kept") return true end,
      get = function(_, key) return self.store:get(key) or false end,
    }
    self:serve {
      keep = function(_, key) return self.peers:quorum("put", { key }) ~= nil end,
      find = function(_, key)
        for _, reply in ipairs(self.peers:quorum("get", { key }) or {}) do
          if reply.value then return reply.value end
        end
      end,
    }
  end }]]

-- `call` sends "keep" or "find" to one member, and returns nil if that fails.
local KINDS = {
  { name = "key-value cluster", script = COMMANDS, verb = { "kv", "--load" }, call = function(address, name, key)
    local client <close> = redis.connect(address)
    return client:call(name == "keep" and "KEEP" or "GET", key)
  end },
  { name = "service", script = SERVICE, verb = { "run" }, call = function(address, name, key)
    local client <close> = service.connect({ address }, { timeout = 2 })
    return client:call(name, { key })
  end },
  { name = "custom node", script = CUSTOM, verb = { "run" }, has_no_log = true, call = function(address, name, key)
    local client <close> = rpc.peer(address)
    return client:call(name, { key })
  end },
}

local function start_members(kind, bin)
  local dir, members, founders = tmp.dir(), {}, {}
  local script = tmp.write(dir .. "/keeper.lua", kind.script)
  for i = 1, 3 do
    founders[i] = ("n%d=127.0.0.1:%d"):format(i, ports.free())
  end
  for i = 1, 3 do
    local address, words = "127.0.0.1:" .. ports.free(), { bin, table.unpack(kind.verb) }
    for _, word in ipairs {
      script, "--data", dir .. "/" .. i, "--listen", address, "--id", "n" .. i,
      "--cluster-listen", founders[i]:match "=(.*)", "--cluster-init", table.concat(founders, ","),
    } do
      words[#words + 1] = word
    end
    members[i] = { address = address, words = words, process = process.start(words) }
  end
  return members
end

describe("a rolling upgrade from " .. RELEASE, function()
  local released = releases.build(RELEASE)

  for _, kind in ipairs(KINDS) do
    it("keeps a " .. kind.name .. " serving, and loses no acknowledged write", function()
      if not released then
        return pending "this checkout has no such history"
      end
      local members, kept, is_over = start_members(kind, released), { {}, {}, {} }, false
      local writers = {}
      for i, member in ipairs(members) do
        writers[i] = task.spawn(function()
          for count = 1, math.maxinteger do
            local key = ("%d:%d"):format(i, count)
            kept[i][#kept[i] + 1] = kind.call(member.address, "keep", key) and key or nil
            if is_over then
              return true
            end
            task.sleep(0.05)
          end
        end)
      end
      local function write_through_each()
        body.extend()
        for i, member in ipairs(members) do
          local before = #kept[i]
          wait.till(function()
            assert(member.process:is_alive(), member.process:stderr())
            return #kept[i] > before + 5
          end, 60, "writes through n" .. i)
        end
      end
      for _, member in ipairs(members) do
        write_through_each()
        member.process:kill "TERM"
        assert.equal(0, member.process:wait(30))
        member.words[1] = lunode.bin
        member.process = process.start(member.words)
      end
      write_through_each()
      is_over = true
      for i, writer in ipairs(writers) do
        assert(writer:join())
        for _, key in ipairs(kept[i]) do
          wait.till(function()
            return kind.call(members[i % 3 + 1].address, "find", key) == "kept"
          end, 30, "the key " .. key)
        end
      end
      if not kind.has_no_log then
        local code, out, err = lunode.run { "cluster", "verify", "--node", members[1].address, seconds = 60 }
        assert.equal(0, code, out .. err)
      end
    end)
  end
end)
