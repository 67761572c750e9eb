-- A service for specs whose handlers are as nondeterministic as ordinary Lua can be. Each key has a chain of links: a
-- call returns the link that it found and the one that it made, so a history shows every lost or repeated write.

local service = require "lunode.service"

local VERSION, SPREAD = 1, false

local calls, memo = 0, {} -- differ between members, and are lost at a restart

local function new_link(ctx)
  local set, ties = {}, {}
  for i = 1, 4 do
    set[("%x"):format(math.random(1 << 30))], ties[i] = i, { rank = math.random(2), name = i }
  end
  table.sort(ties, function(a, b)
    return a.rank < b.rank
  end)
  calls = calls + 1
  memo[#memo % 8 + 1] = os.time()
  return ("%s-%d-%d-%d-%d-%x"):format(ctx:id(), select(2, next(set)), ties[1].name, calls, memo[1],
    math.random(1 << 40))
end

-- A link is stored in several rows, which must always agree.
local function current(ctx, key)
  local link = ctx.store:get(key .. "/head" .. VERSION) or "none"
  for _, copy in ctx.store:scan_prefix(key .. "/copy/") do
    if copy:sub(1, #link) ~= link then
      return "torn"
    end
  end
  return link
end

local function extend(ctx, key, steps)
  local found, link = current(ctx, key), new_link(ctx)
  for row in ctx.store:scan_prefix(key .. "/copy/") do
    ctx.store:delete(row)
  end
  ctx.store:put(key .. "/head" .. VERSION, link)
  for _ = 1, steps or 0 do end -- luacheck: ignore
  for i = 1, math.random(0, 3) do
    ctx.store:put(key .. "/copy/" .. i, link .. ("."):rep(math.random(700)))
  end
  return { found, link }
end

local function rename_heads(ctx, from)
  for row, link in ctx.store:scan() do
    if row:find("/head" .. from .. "$") then
      ctx.store:delete(row)
      ctx.store:put(row:match "^.*/head" .. VERSION, link)
    end
  end
end

return service.define {
  name = "erratic", version = VERSION, sharded = SPREAD, keys = { extend = 1, look = 1, refuse = 1, read = 1 },
  migrate = function(ctx, from)
    if not SPREAD then
      return rename_heads(ctx, from)
    end
    for _ in ctx:keys() do
      rename_heads(ctx, from)
    end
  end,
  write = {
    extend = extend,
    look = current,
    refuse = function(ctx, key)
      return nil, extend(ctx, key)[1], "ESEEN"
    end,
  },
  read = {
    read = function(ctx, key, steps)
      local link = current(ctx, key)
      for _ = 1, steps or 0 do end -- luacheck: ignore
      return current(ctx, key) == link and link or "changed"
    end,
  },
}
