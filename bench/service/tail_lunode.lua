-- The service of bench/run tail: rows of 64 bytes, whose keys are numbers of nine digits.

local BATCH = 100

local VALUES = {}
for i = 1, BATCH do
  VALUES[i] = ("%016x%016x"):format(i * 0x9E3779B97F4A7C15, i * 0xC2B2AE3D27D4EB4F):rep(2)
end

return require("lunode.service").define {
  name = "rows",
  write = {
    -- Batches in key order load fastest: they share the cost of a call, and need almost no compaction.
    ins = function(ctx, batch)
      local store, first = ctx.store, math.tointeger(tonumber(batch)) * BATCH - 1
      for i = 1, BATCH do
        store:put(("%09d"):format(first + i), VALUES[i])
      end
      return BATCH
    end,
    upd = function(ctx, key)
      local value = ctx.store:get(key)
      ctx.store:put(key, value:sub(#key + 1) .. key)
      return #value
    end,
  },
  read = {
    fnd = function(ctx, key)
      return #ctx.store:get(key)
    end,
  },
}
