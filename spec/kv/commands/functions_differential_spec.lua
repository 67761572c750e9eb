-- Functions beside the real redis-server: how libraries are loaded, what functions are told and return, and how all
-- that fails. Every byte of every reply is compared, in both protocols.
local lunode = require "spec.support.lunode"
local redis = require "spec.support.redis"

local HEAD = "#!lua name=lib\n"

-- What follows the head of a library.
local LIBRARIES = {
  "", "return 1", "x = 1", "return x", "x x", "local s = string.rep", "redis.call('get', 'k')", "redis.x = 1",
  "local function f() end", "error('no')", "for k in pairs({}) do end", "return KEYS", "return _G.x",
  "redis.register_function()", "redis.register_function(1)", "redis.register_function('f')",
  "redis.register_function('f', 1)", "redis.register_function(function() end, 'f')",
  "redis.register_function('f', function() end, 1)", "redis.register_function({})", "redis.register_function({1})",
  "redis.register_function{function_name = {}}", "redis.register_function{function_name = 'f'}",
  "redis.register_function{callback = function() end}", "redis.register_function{callback = 1}",
  "redis.register_function{function_name = 'f', callback = function() end, flags = 1}",
  "redis.register_function{function_name = 'f', callback = function() end, flags = {'x'}}",
  "redis.register_function{function_name = 'f', callback = function() end, flags = {{}}}",
  "redis.register_function{function_name = 'f', callback = function() end, other = 1}",
  "redis.register_function{function_name = 'f', callback = function() end, description = {}}",
  "redis.register_function('a-b', function() end)", "redis.register_function('', function() end)",
  "redis.register_function('f', function() end) redis.register_function('f', function() end)",
  "redis.log(redis.LOG_DEBUG, 'loads')", "redis.log(1)", "redis.register_function('f', function() end) x = 1",
}

-- Whole texts.
local TEXTS = {
  "", "return 1", "#!lua name=lib", "#!lua\nreturn 1", "#!python name=lib\nreturn 1", "#!lua name=a name=b\n",
  "#!lua name=a-b\n", "#!lua name=\n", "#!lua other=a\n", "#!lua name=\"a b\n", "#!LUA NAME=lib\n", "#!\n",
  "#! name=a\n",
}

local FUNCTIONS = HEAD .. [[
local n, list = 7, {1, 2, {3}}
local function deep() error("deep") end
local function add(name, callback) redis.register_function(name, callback) end
add("arguments", function(keys, args) return {keys, args, #keys, #args, n, list} end)
add("raises", function() error("x") end)
add("raises_bare", function() error("x", 0) end)
add("raises_table", function() error({err = "MY own"}) end)
add("raises_deep", function() deep() end)
add("writes", function(keys, args) return redis.call("set", keys[1], args[1]) end)
add("wrong_type", function() return redis.call("incr", "l") end)
add("wrong_type_caught", function() return redis.pcall("incr", "l") end)
add("reads_keys", function() return KEYS[1] end)
add("registers", function() redis.register_function("z", function() end) end)
add("sets_global", function() x = 1 end)
add("gets_global", function() return x end)
add("uses_libraries", function() return {cjson.encode({1}), string.rep("x", 3), math.floor(1.5), bit.band(3, 1)} end)
add("nothing", function() end)
add("resp3", function() redis.setresp(3) return {redis.call("hgetall", "h"), true, redis.call("get", "none")} end)
redis.register_function{function_name = "reads", flags = {"no-writes", "allow-oom"}, description = "reads",
  callback = function(keys) return redis.call("get", keys[1]) end}
redis.register_function{function_name = "says_it_reads", flags = {"No-Writes"},
  callback = function(keys) return redis.call("set", keys[1], 1) end}
]]

local CALLS = {
  "arguments 0", "arguments 1 a", "arguments 1 a b c", "arguments 2 a", "arguments -1", "arguments x", "nosuch 0",
  "nosuch x", "raises 0", "raises_bare 0", "raises_table 0", "raises_deep 0", "writes 1 k v", "wrong_type 0",
  "wrong_type_caught 0", "reads_keys 1 k", "registers 0", "sets_global 0", "gets_global 0", "uses_libraries 0",
  "nothing 0", "resp3 0", "reads 1 k", "says_it_reads 1 k",
}

local OTHERS = {
  "FUNCTION LOAD", "FUNCTION LOAD x y", "FUNCTION LOAD REPLACE REPLACE x", "FUNCTION DELETE", "FUNCTION DELETE x",
  "FUNCTION LIST x", "FUNCTION LIST LIBRARYNAME", "FUNCTION LIST WITHCODE WITHCODE", "FUNCTION LIST LIBRARYNAME nosuch",
  "FUNCTION RESTORE x", "FUNCTION RESTORE x y", "FUNCTION RESTORE x y z", "FUNCTION FLUSH x", "FUNCTION FLUSH SYNC x",
  "FUNCTION KILL", "FUNCTION STATS", "FUNCTION STATS x", "FUNCTION nosuch", "FUNCTION", "FCALL", "FCALL x",
}

local function words_of(text)
  local list = {}
  for word in text:gmatch("%S+") do
    list[#list + 1] = word
  end
  return list
end

local fresh_client = lunode.shared_kv()

for _, protocol in ipairs { 2, 3 } do
  describe(("functions beside redis-server, with RESP%d"):format(protocol), function()
    local clients, failures

    before_each(function()
      clients, failures = { redis.reference({ "--databases", "1" }):client(), fresh_client() }, {}
      for _, client in ipairs(clients) do
        client:call("HELLO", tostring(protocol))
        client:call("FUNCTION", "FLUSH")
        client:call("RPUSH", "l", "1")
        client:call("HSET", "h", "f", "1")
      end
    end)

    local function compare(...)
      local words = { ... }
      local theirs, ours = clients[1]:raw(words), clients[2]:raw(words)
      if theirs ~= ours then
        failures[#failures + 1] = ("%s\nredis-server: %q\nthe node:     %q")
          :format(table.concat(words, " "), theirs, ours)
      end
    end

    after_each(function()
      assert(#failures == 0, table.concat(failures, "\n"))
    end)

    it("libraries load, or fail, alike", function()
      for _, text in ipairs(LIBRARIES) do
        compare("FUNCTION", "LOAD", "REPLACE", HEAD .. text)
      end
      for _, text in ipairs(TEXTS) do
        compare("FUNCTION", "LOAD", text)
      end
    end)

    it("functions return and raise the same", function()
      compare("FUNCTION", "LOAD", FUNCTIONS)
      for _, call in ipairs(CALLS) do
        compare("FCALL", table.unpack(words_of(call)))
        compare("FCALL_RO", table.unpack(words_of(call)))
      end
      compare("GET", "k")
    end)

    it("FUNCTION refuses the same", function()
      for _, text in ipairs(OTHERS) do
        compare(table.unpack(words_of(text)))
      end
    end)
  end)
end
