-- A service that has data, and is spread from now on.

local service = require "lunode.service"

local WHOLE = [[
return require("lunode.service").define {
  name = "visits",
  write = {
    visit = function(ctx, page)
      ctx.store:put(page, (ctx.store:get(page) or 0) + 1)
      return ctx.store:get(page)
    end,
    remind = function(ctx, page, seconds) ctx.store:put("note/" .. page, "soon", seconds) end,
  },
  read = { count = function(ctx, page) return ctx.store:get(page) end },
}]]

local SPREAD = [[
return require("lunode.service").define {
  name = "visits", version = VERSION, sharded = true, keys = { visit = 1, count = 1, note = 1 },
  migrate = function(ctx)
    for row, value, seconds in ctx.store:scan() do
      local page = row:match "^note/(.*)"
      ctx:at(page or row):put(page and "note" or "visits", value, seconds)
    end
    FAULT
  end,
  write = {
    visit = function(ctx)
      ctx.store:put("visits", (ctx.store:get "visits" or 0) + 1)
      return ctx.store:get "visits"
    end,
  },
  read = {
    count = function(ctx) return ctx.store:get "visits" end,
    note = function(ctx) return ctx.store:get "note" end,
    pages = function(ctx)
      local list = {}
      for page in ctx:keys() do list[#list + 1] = page end
      table.sort(list)
      return list
    end,
  },
}]]

describe("a service that is spread later", function()
  sim_it("keeps its data, by the keys that `migrate` says, and does no request twice", { seeds = 1 }, function(world)
    local addresses, files = service.simulate(world, "spec/service/counter.lua", 3)
    for name in pairs(files) do
      files[name] = WHOLE
    end
    local done, seen = false, {}
    local function client(name, fn)
      done = false
      world:node(name, function()
        local services, task, rpc = require "lunode.service", require "lunode.task", require "lunode.rpc"
        task.spawn(function()
          local visits <close> = services.connect(addresses, { timeout = 20 })
          local peer <close> = rpc.peer(addresses[1])
          fn(visits, function()
            seen.since = seen.since or peer:call("service.hello")[3]
            local answer, err = peer:call("service.call", { "visit", { "/a" }, ("i"):rep(16), seen.since, false })
            return assert(answer, err)[2]
          end)
          done = true
        end)
      end)
      assert(world:run_until(function() return done end, 60))
    end
    local function switch(version, fault)
      for name in pairs(files) do
        files[name] = SPREAD:gsub("VERSION", version):gsub("FAULT", fault)
      end
      for _, name in ipairs { "n1", "n2", "n3" } do
        world:kill(name)
        world:restart(name)
        world:run(3)
      end
    end
    client("before", function(visits, again)
      assert(visits:visit "/a" == 1 and visits:visit "/b" == 1 and again() == 2)
      visits:remind("/a", 30)
      visits:remind("/b", 1000)
    end)
    switch("1", "")
    switch("2", "error 'no'")
    client("refused", function(visits)
      assert(visits:count "/a" == 2)
    end)
    switch("3", "")
    client("after", function(visits, again)
      seen.again, seen.pages, seen.note = again(), visits:pages(), visits:note "/a"
      seen.count = visits:visit "/a"
    end)
    assert.same({ 2, { { "/a", "/b" } }, "soon", 3 }, { seen.again, seen.pages, seen.note, seen.count })
    world:run(30)
    client("later", function(visits)
      seen.note, seen.other = visits:note "/a", visits:note "/b"
    end)
    assert.same({ nil, "soon" }, { seen.note, seen.other })
  end)
end)
