-- Members of a service with different code in their files: what runs is the same on all, at every moment.

local kit = require "spec.service.kit"
local service = require "lunode.service"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"

local sim_it = tier.directed(sim_it)

local OLD = [[
local service = require "lunode.service"
return service.define {
  name = "shop", version = 1,
  write = {
    sell = function(ctx, n) ctx.store:put("sold", (ctx.store:get "sold" or 0) + n) return ctx.store:get "sold" end,
  },
  read = { sold = function(ctx) return ctx.store:get "sold" or 0 end },
}]]

-- Counts in cents, and remembers how often it was migrated.
local NEW = [[
local service = require "lunode.service"
return service.define {
  name = "shop", version = 2,
  migrate = function(ctx, from)
    ctx.store:put("migrations", (ctx.store:get "migrations" or 0) + 1)
    ctx.store:put("from", from)
    ctx.store:put("cents", (ctx.store:get "sold" or 0) * 100)
  end,
  write = {
    sell = function(ctx, n) ctx.store:put("cents", ctx.store:get "cents" + 100 * n) return ctx.store:get "cents" end,
    refund = function(ctx, n) ctx.store:put("cents", ctx.store:get "cents" - n) return ctx.store:get "cents" end,
  },
  read = {
    sold = function(ctx) return ctx.store:get "cents" end,
    migrations = function(ctx) return { ctx.store:get "migrations", ctx.store:get "from" } end,
  },
}]]

local FILE = "spec/service/counter.lua" -- its text is replaced

-- Starts three members with the old code; returns the files, and a function that runs a task of a client's.
local function start(world)
  local addresses, files = service.simulate(world, FILE)
  for name in pairs(files) do
    files[name] = OLD
  end
  local count = 0
  return files, function(fn)
    local done
    count = count + 1
    world:node("client" .. count, function()
      local services, task = require "lunode.service", require "lunode.task"
      task.spawn(function()
        local shop <close> = services.connect(addresses, { timeout = 30 })
        fn(shop)
        done = true
      end)
    end)
    assert(world:run_until(function()
      return done
    end, 60))
  end
end

local function restart(world, name)
  world:kill(name)
  world:run(1)
  world:restart(name)
  world:run(2)
end

describe("members with new code in their files", function()
  sim_it("take it all at once, when all of them have it, and migrate the rows once", { seeds = 1, full = 50 },
    function(world)
      local files, client = start(world)
      client(function(shop)
        assert(shop:sell(3) == 3)
      end)
      for i, name in ipairs { "n1", "n2", "n3" } do
        files[name] = NEW
        restart(world, name)
        client(function(shop)
          if i < 3 then
            local _, err = shop:refund(50)
            assert(err.code == "ENOMETHOD" and err.definite, err.message)
            local lacking = i == 1 and "n2, n3" or "n3"
            assert(err.message == ("shop has no operation refund yet: %s must have the new counter.lua first")
              :format(lacking), err.message)
            assert(shop:sold() == 3)
          else
            assert(shop:refund(50) == 250)
          end
        end)
      end
      restart(world, "n2")
      client(function(shop)
        local migrations = shop:migrations()
        assert(migrations[1] == 1 and migrations[2] == 1)
        assert(shop:sold() == 250)
      end)
    end)

  sim_it("run every entry by the code of its time, also when one was away", { seeds = 1, full = 50 }, function(world)
    local files, client = start(world)
    client(function(shop)
      assert(shop:sell(1) == 1)
    end)
    world:kill "n3" -- comes back with the old file, and learns the new code from the log
    for _, name in ipairs { "n1", "n2" } do
      files[name] = NEW
      restart(world, name)
    end
    client(function(shop)
      assert(shop:refund(50) == 50)
    end)
    world:restart "n3"
    world:run(3)
    world:kill "n1"
    client(function(shop)
      assert(shop:refund(20) == 30)
    end)
  end)

  sim_it("go on with what they had, where the new code cannot take over", { seeds = 2 }, function(world)
    local files, client = start(world)
    local function give_all(text)
      for _, name in ipairs { "n1", "n2", "n3" } do
        files[name] = text
        restart(world, name)
      end
    end
    client(function(shop)
      assert(shop:sell(1) == 1)
    end)
    give_all((NEW:gsub('ctx.store:put%("from", from%)', 'error "no"'))) -- its migration fails
    client(function(shop)
      assert(shop:sell(1) == 2)
    end)
    give_all(NEW)
    client(function(shop)
      assert(shop:refund(1) == 199 and shop:migrations()[1] == 1)
    end)
    give_all(OLD) -- of a version that knows nothing of cents
    client(function(shop)
      assert(shop:refund(1) == 198)
    end)
  end)

  -- Each version says in every row which one has written it.
  local function text_of(version)
    return ([[
      local service = require "lunode.service"
      return service.define {
        name = "shop", version = VERSION,
        migrate = function(ctx, from) ctx.store:put("m" .. ctx:id(), { from, VERSION }) end,
        write = { sell = function(ctx)
          ctx.store:put(ctx:id(), { VERSION, ctx.now, ctx:random(1, 1000) })
          return true
        end },
        read = { rows = function(ctx)
          local list = {}
          for key, value in ctx.store:scan() do list[#list + 1] = { key, value } end
          return list
        end },
      }]]):gsub("VERSION", version)
  end

  sim_it("come to the same rows, while everything fails and their files change", { seeds = 1, full = 100 },
    function(world)
      local addresses, files = service.simulate(world, FILE)
      for name in pairs(files) do
        files[name] = text_of(1)
      end
      local sold, over, rows = 0, false, {}
      world:node("client", function()
        local services, task = require "lunode.service", require "lunode.task"
        task.spawn(function()
          local shop <close> = services.connect(addresses, { timeout = 100 })
          while not over do
            sold = sold + (shop:sell() and 1 or 0)
            task.sleep(0.05)
          end
        end)
      end)
      local kinds = { "split", "reset", "kill", "crash", "pause" }
      world:swarm { duration = 20, kinds = kinds, nodes = { "n1", "n2", "n3" } }
      for version = 2, 4 do
        for _, name in ipairs { "n3", "n1", "n2" } do
          files[name] = text_of(version)
          world:run(2)
          if world:get(name).state == "up" then
            world:kill(name)
          end
          world:run(0.5)
          if world:get(name).state ~= "up" then
            world:restart(name)
          end
        end
      end
      world:heal()
      world:run(10)
      over = true
      world:run(1)
      for i, address in ipairs(addresses) do
        world:node("reader" .. i, function()
          local services, task = require "lunode.service", require "lunode.task"
          task.spawn(function()
            local shop <close> = services.connect({ address }, { timeout = 100 })
            rows[i] = assert(shop:rows())
          end)
        end)
      end
      assert(world:run_until(function()
        return #rows == 3
      end, 60))
      assert.same(rows[1], rows[2])
      assert.same(rows[1], rows[3])
      assert.is_true(#rows[1] >= sold and sold > 50, ("%d rows, %d sold"):format(#rows[1], sold))
      assert.equal(4, rows[1][#rows[1]][2][2]) -- the last of them that was migrated, to version 4
    end)
end)

describe("the old script in a rolling restart", function()
  local READ = 'read = { rate = function() return (require "rate") end }'

  for _, way in ipairs { "restart", "reload" } do
    sim_it("has the module that a " .. way .. " has brought a moment before", { seeds = 1 }, function(world)
      local script = kit.script(READ)
      local module = tmp.write(script:gsub("[^/]*$", "rate.lua", 1), "return 1")
      local cluster = kit.start(world, script, { members = 3 })
      cluster:settle()
      world:run(1)
      local _, name = cluster:roles()
      local function start_again()
        world:kill(name)
        cluster.members[name] = nil
        world:get(name):start()
        cluster:settle()
      end
      tmp.write(module, "return 2")
      if way == "restart" then
        start_again()
      else
        assert.equal(0, cluster:deploy(name).exit)
      end
      world:run(0.05)
      cluster.files[name] = kit.source(READ .. ", version = 2")
      start_again()
      assert.equal(2, (cluster:call(name, "rate")))
    end)
  end
end)
