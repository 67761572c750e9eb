-- The console's command() against a client: every command runs both ways, on two equal nodes.

local command = require "lunode.kv.command"
local commands = require "spec.support.commands"
local inspect = require "lunode.repl.inspect"
local kit = require "spec.rpc.kit"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local resp = require "lunode.resp"
local wait = require "lunode.test.wait"

require "lunode.kv"

local WRITTEN = {
  { "ACL", "SETUSER", "ann", "on", ">pw", "+@all", "~*" }, { "ACL", "SETUSER", "bob", "on", "nopass" },
  { "ACL", "SETUSER", "bob", "off" }, { "ACL", "SETUSER", "bob", "+nothing" }, { "ACL", "DELUSER", "ann" },
  { "CONFIG", "SET", "maxmemory-policy", "allkeys-lru" }, { "CONFIG", "GET", "maxmemory-policy" },
  { "EVAL", "return redis.call('INCR', KEYS[1])", "1", "n" }, { "ONCE", "id", "INCR", "n" },
  { "ONCE", "id", "INCR", "n" }, { "SCRIPT", "LOAD", "return 1" },
  { "FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 1 end)" }, { "FCALL", "f", "0" },
}

local function set_of(text)
  local set = {}
  for name in text:gmatch "%S+" do
    set[name] = true
  end
  return set
end

-- Their effects depend on the time or on a random choice, or they wait or end the node.
local SKIPPED = set_of [[spop xadd xclaim xautoclaim xreadgroup xread wait waitaof shutdown blpop brpop blmove blmpop
  brpoplpush bzpopmin bzpopmax bzmpop]]
-- Their replies depend on the time, on a random choice or on the process.
local VARYING = set_of [[ttl pttl expiretime pexpiretime httl hpttl hexpiretime hpexpiretime time lastsave info raft
  cluster role sentinel lolwut randomkey srandmember hrandfield zrandmember object memory slowlog latency acl|genpass]]

local function shown(reply)
  return (inspect.inspect(reply, { depth = 9, items = 1000, bytes = 1000 }))
end

local function start(is_member)
  local address = "127.0.0.1:" .. ports.free()
  local node = lunode.kv(is_member and { "--id", "n1", "--cluster-listen", address, "--cluster-init", "n1=" .. address }
    or {})
  local client = node:client()
  client:call("HELLO", "3")
  wait.till(function() return client:call("DEL", "ready") == 0 end, 60, "a leader")
  return node, client
end

local function all_calls()
  local calls = table.move(WRITTEN, 1, #WRITTEN, 1, {})
  for _, step in ipairs(commands.sequence(1)) do
    for _, words in ipairs(step) do -- a key must not expire between its two commands
      calls[#calls + 1] = not table.concat(words, " "):lower():find "[ep]x" and words[1]:lower() ~= "restore" and words
        or nil
    end
  end
  for _, container in ipairs(command.list()) do
    for _, entry in ipairs({ container, table.unpack(command.list(container.subcommands)) }) do
      local words = { entry.name:match "^[^|]+", entry.name:match "|(.+)" }
      while #words <= entry.min do
        words[#words + 1] = entry.name:find "ex" and "900000" or "1"
      end
      calls[#calls + 1] = not entry.custom and words or nil
    end
  end
  return calls
end

for kind, is_member in pairs { ["a standalone node"] = false, ["a member"] = true } do
  it(("command() at the console of %s has a client's replies and effects, or refuses"):format(kind), function()
    local _, client = start(is_member)
    local node, observer = start(is_member)
    local console = kit.peer("unix:" .. node.dir .. "/console.sock")
    assert(console:call("console.hello", {}))
    local function at_console(words)
      local code = ("return (require('lunode.repl.inspect').inspect(command(%s), { depth = 9, items = 1000, "
        .. "bytes = 1000 }))"):format(("%q, "):rep(#words):sub(1, -3):format(table.unpack(words)))
      return require("lunode.json").decode(console:call("eval", { code, { json = true } }).text)
    end
    local differences, compared = {}, 0
    local function compare(what, expected, actual)
      differences[#differences + 1] = expected ~= actual and ("%s: %s, not %s"):format(what, actual, expected) or nil
    end
    for _, words in ipairs(all_calls()) do
      local name = words[1]:lower()
      local reply = not SKIPPED[name] and at_console(words)
      if reply and not reply:find "needs a client connection" then
        local expected, what = shown(client:call(table.unpack(words))), table.concat(words, " "):sub(1, 60)
        local is_varying = VARYING[name] or VARYING[name .. "|" .. (words[2] or "")]
        compare(what, is_varying and expected:match "^{%s*err =" or not is_varying and expected,
          is_varying and reply:match "^{%s*err =" or not is_varying and reply)
        for _, query in ipairs { { "ACL", "LIST" }, { "DBSIZE" }, { "DUMP", words[2] or "n" } } do
          compare(query[1] .. " after " .. what, shown(client:call(table.unpack(query))),
            shown(observer:call(table.unpack(query))))
        end
        compared = compared + 1
      end
    end
    assert.same({}, differences)
    assert.is_true(compared > 400, compared)
    assert.equal(shown(resp.null), at_console { "GET", "no such key" })
  end)
end
