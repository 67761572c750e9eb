-- The sessions of a service's own `protocol`.

local certificate = require "spec.support.certificate"
local lines = require "spec.support.lines"
local listeners = require "spec.guarantees.listeners"
local rows = require "spec.guarantees.rows"
local task = require "lunode.task"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

local NONE, PORT = "Only a service has a `protocol`.", 9000

-- A line is an operation and its arguments.
local function add_protocol(cluster, port)
  cluster.script = cluster.script:gsub('name = "map",', ([[%%0 settings = { extra = %d },
    private = {
      join = function(ctx) return ctx.session end,
      await = function(ctx, key) return ctx.store:get(key) or ctx:wait(key, math.huge) end,
      leave = function(ctx, session) ctx.store:put(session, (ctx.store:get(session) or 0) + 1) end,
    },
    protocol = { port = "extra", decoder = "line", max_message = 4 << 20, leave = "leave",
      request = function(client, line)
        local name, key, text = line:match "^(%%%%S*) ?(%%%%S*) ?(.*)$"
        client:call(name, { key, text }, tostring)
      end },]]):format(port))
end

local function launch(cluster)
  add_protocol(cluster, PORT)
  cluster:launch()
  return function(member)
    local client = lines.connect(cluster.world, member.id, PORT)
    return client, client:ask "join"[1]
  end
end

-- How often `leave` has run for a session.
local function ends(cluster, session)
  return cluster:insist("a read", function(call)
    local count, err = call("get", session)
    return not err and (count or 0), err
  end)
end

local function await_end(cluster, session)
  cluster:till("the end of " .. session, function() return ends(cluster, session) > 0 end)
end

local function of_services(standalone, clustered)
  return { all = NONE, service = standalone, ["service cluster"] = clustered or standalone }
end

rows.simulated(sim_it, "a session ends once: at a disconnect, or when its member stops or is lost", of_services(
  function(cluster)
    local connect, member, sessions = launch(cluster), cluster[1], {}
    for _, how in ipairs { "close", "TERM", "KILL", #cluster > 1 and "lost" or nil } do
      local client, session = connect(member)
      if how == "close" then
        client:act "close"
      else
        cluster:stop(member, how == "TERM" and how or "KILL")
      end
      if how == "TERM" or how == "KILL" then
        cluster:start(member)
      end
      await_end(cluster, session)
      sessions[#sessions + 1] = session
    end
    cluster:start(member)
    connect(member)
    for _, session in ipairs(sessions) do
      assert.equal(1, ends(cluster, session))
    end
  end))

rows.simulated(sim_it, "a session and its wait survive a reload and an outage of the other members", of_services(
  function(cluster)
    local connect, world = launch(cluster), cluster.world
    local member = select(-1, cluster:roles())
    local waiter, session = connect(member)
    local writer = connect(member)
    waiter:send "await key"
    cluster:inject(member, "reload")
    world:run(1)
    writer:send "append log a"
    for _, other in ipairs { cluster:others(member) } do
      cluster:stop(other, "KILL")
    end
    writer:send "append log b"
    world:run(30)
    for _, other in ipairs { cluster:others(member) } do
      cluster:start(other)
    end
    assert.same({ "1", "2" }, writer:receive(2))
    world:run(12)
    assert.same({ "true", "value" }, { writer:ask "put key value"[1], waiter:receive(1)[1] })
    assert.equal(0, ends(cluster, session))
  end))

rows.simulated(sim_it, "a member that has lost its sessions closes their clients, and refuses their calls",
  of_services(rows.NO_MEMBERS, function(cluster)
    local connect, member = launch(cluster), cluster[1]
    local client, session = connect(member)
    cluster:inject(member, "pause", 20)
    client:send "put late value"
    cluster.world:run(20)
    assert.same({ {}, true }, { client:receive(1), client.is_closed })
    assert.same({ 1, "nil" }, { ends(cluster, session), connect(member):ask "get late"[1] })
  end))

rows.real(it, "a `protocol` has the node's TLS, and stays within --maxmemory-clients", of_services(function(cluster)
  local own, member = certificate.make "own", cluster[1]
  listeners.add(cluster, "")
  cluster.script = cluster.script:gsub("settings = { extra = %b{},%s*},", "")
  add_protocol(cluster, 1)
  cluster.words = { "--tls-clients=yes", "--tls-auth-clients=no", "--tls-cert-file", own, "--maxmemory-clients=2mb" }
  cluster.client_options.tls = { ca = own }
  cluster:launch()
  local function connect(tls)
    return cluster:till("the port", function() return task.connect("127.0.0.1", member.port, { tls = tls }) end)
  end
  local function ask(stream, line)
    local _ <close> = stream
    return stream:write(line) and stream:read_line()
  end
  assert.equal("true", ask(connect { ca = own }, "put key value\n"))
  assert.not_equal("value", ask(connect(), ("get key\n"):rep(100)))
  local streams = {}
  for i = 1, 4 do
    streams[i] = connect { ca = own }
    streams[i].conn:write(("x"):rep(3 << 19))
  end
  cluster:till("a client to be closed", function() return cluster:log(member):find "closed[^\n]*maxmemory%-clients" end)
  assert.equal("value", ask(connect { ca = own }, "get key\n"))
  for _, stream in ipairs(streams) do
    stream:abort()
  end
end))
