-- The custom commands that `bench/run unused` loads and never calls.
local kv = require "lunode.kv"

for i = 1, 30 do
  kv.command("UNUSED" .. i, {
    arity = 2, flags = { "write" }, keys = { 1, 1, 1 },
    run = function(ctx, key)
      return ctx:call("INCRBY", key, i)
    end,
  })
end
