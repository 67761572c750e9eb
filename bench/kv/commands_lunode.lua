-- The custom commands of `bench/run commands`, `counter`, `mixed` and `cliffs`, which have the same logic as scripts.
local kv = require "lunode.kv"
local numbers = require "lunode.kv.numbers"
local resp = require "lunode.resp"

kv.command("COUNT", {
  arity = 2, flags = { "write" }, keys = { 1, 1, 1 },
  run = function(ctx, key)
    return ctx:call("INCR", key)
  end,
})

-- A counter that expires an hour after its first call.
kv.command("HIT", {
  arity = 2, flags = { "write" }, keys = { 1, 1, 1 },
  run = function(ctx, key)
    local count = ctx:call("INCR", key)
    if count == 1 then
      ctx:call("EXPIRE", key, 3600)
    end
    return count
  end,
})

-- A rate limiter.
kv.command("LIMIT", {
  arity = 4, flags = { "write" }, keys = { 1, 1, 1 },
  run = function(ctx, key, max, milliseconds)
    local left = numbers.integer(max) - ctx:call("INCR", key)
    if left < 0 then
      error(resp.error("LIMITED rate limit exceeded"), 0)
    elseif ctx:call("PTTL", key) < 0 then
      ctx:call("PEXPIRE", key, milliseconds)
    end
    return left
  end,
})

-- Sets seven of 2^23 bits, by double hashing. Returns 1 if the element is new.
kv.command("BLOOM", {
  arity = 4, flags = { "write" }, keys = { 1, 1, 1 },
  run = function(ctx, key, first, second)
    local hash, step, known = numbers.integer(first), numbers.integer(second), 1
    for i = 1, 7 do
      known = known * ctx:call("SETBIT", key, (hash + i * step) % 8388608, 1)
    end
    return 1 - known
  end,
})
