-- Deploys of a custom machine without faults, under clients of `self:serve` that leave in every way. The reference is
-- the list of what they have sent: as in a forward deploy, a rollback must apply each of those writes once.
--
-- It holds constant: a fast network and `start`, handlers that propose within a moment, and fewer calls than a server
-- runs at once.

local apps = require "spec.workloads.releases.apps"
local common = require "spec.workloads.common"
local histories = require "spec.workloads.releases.histories"
local operators = require "spec.workloads.releases.operator"
local encode = require("lunode.msgpack").encode

local PORT, KEY = 7000, "b"
local CLIENTS = 6

local function request(text)
  return encode { 0, 1, "append", { KEY, text } }
end

-- Handlers that wait before they propose.
local HANDLERS = [[
function methods.checked(...) assert(raft:read()) return methods.append(...) end
function methods.confirmed(ctx, ...) assert(ctx.conn:call("confirm", {})) return methods.append(ctx, ...) end
function methods.uploaded(ctx, key) return methods.append(ctx, key, ctx:receive()) end ]]

-- Each sends one write on a new connection. Only the first four read a reply.
local WAYS = {
  function(client, host, text)
    local methods = { confirm = function() return true end }
    local peer <close> = client:require("lunode.rpc").peer(host .. ":" .. PORT, { methods = methods })
    assert(peer:call("confirmed", { KEY, text }))
  end,
  function(client, host, text, seconds)
    local peer <close> = client:require("lunode.rpc").peer(host .. ":" .. PORT)
    local stream <close> = assert(peer:open("uploaded", { KEY }))
    client:require("lunode.task").sleep(seconds)
    assert(stream:send(text))
    assert(stream:result())
  end,
  function(client, host, text, seconds)
    local peer <close> = client:require("lunode.rpc").peer(host .. ":" .. PORT)
    assert(peer:call("append", { KEY, text, seconds }))
  end,
  function(client, host, text, seconds) -- the handler waits although its connection is idle
    local peer <close> = client:require("lunode.rpc").peer(host .. ":" .. PORT)
    peer:call("late_get", { KEY, 1 }, { callback = function() end })
    client:require("lunode.task").sleep(seconds)
    assert(peer:call("append", { KEY, text }))
  end,
  function(client, host, text) -- a long message is sent only once the server has answered the greeting
    local peer <close> = client:require("lunode.rpc").peer(host .. ":" .. PORT)
    assert(peer:notify("checked", { KEY, text, 0, ("x"):rep(5000) }))
    client:require("lunode.task").sleep(0.1)
  end,
  function(client, host, text)
    local stream <close> = assert(client:require("lunode.task").connect(host, PORT))
    stream:write(encode { 2, "append", { KEY, text } })
  end,
  function(client, host, text, seconds)
    local stream <close> = assert(client:require("lunode.task").connect(host, PORT))
    stream:write(request(text))
    client:require("lunode.task").sleep(seconds)
  end,
  function(client, host, text)
    local stream <close> = assert(client:require("lunode.task").connect(host, PORT))
    stream:write(request(text))
    stream:shutdown()
    stream:read()
  end,
  function(client, host, text)
    local stream = assert(client:require("lunode.task").connect(host, PORT))
    stream:write(request(text))
    client:require("lunode.task").sleep(0.01) -- a reset discards what has not arrived
    stream.conn:reset()
  end,
}

-- Runs `fn` while the clients write. Returns the number of their writes, which are " 1", " 2" and so on.
local function under_load(run, fn)
  local task, random = run.client:require "lunode.task", run.random
  local sent, running, is_over = 0, CLIENTS, false
  for _ = 1, CLIENTS do
    local way = random:pick(WAYS)
    task.spawn(function()
      while not is_over do
        sent = sent + 1
        way(run.client, random:pick(run.cluster.members).host, " " .. sent, random:between(0, 0.03))
        task.sleep(random:between(0, 0.02))
      end
      running = running - 1
    end)
  end
  run.world:run(0.05)
  fn()
  is_over = true
  assert(run.world:run_until(function() return running == 0 end), "a client hangs")
  run.world:run(0.5)
  return sent
end

-- `app`: nil for a rollback.
local function deploy(run, app)
  local words = { "deploy", app and apps.SCRIPT or "--rollback" }
  for _, member in ipairs(run.cluster.members) do
    words[#words + 1] = "/" .. member.id
  end
  local files = app and apps.files(run.kind, app)
  if files then
    files[apps.SCRIPT] = files[apps.SCRIPT]:gsub("self:serve", HANDLERS .. "%0")
      :gsub("machine.forward =", ("machine.check_proposals = %s %%0"):format(not app.is_unchecked))
  end
  run.cluster.commands = run.cluster.commands // 3 * 3 + 3 -- so that it does not add --directory
  local command = run.cluster:command(words, files)
  assert(run.world:run_until(function() return command.exit_code end, 60), "the command hangs")
  assert(command.exit_code == 0, command:output "stderr")
end

local COMMANDS = {
  function(run) deploy(run) end,
  function(run, previous) deploy(run, previous) end,
  function(run, _, following) deploy(run, following) end,
}

describe("a deploy without faults", function()
  for _, name in ipairs { "table machine", "snapshot machine", "store machine" } do
    sim_it("applies the writes of clients that leave: " .. name, common.options(2, 20), function(world)
      local run, releases = operators.start(world, histories.kind(name)), {}
      local is_unchecked = run.random:chance(0.25) -- then the commands must stay the same
      for i = 1, 3 do
        releases[i] = run:new_app()
        releases[i].dialects, releases[i].is_unchecked = is_unchecked and { 0 } or { i, i - 1 }, is_unchecked
      end
      deploy(run, releases[1])
      deploy(run, releases[2])
      local sent = under_load(run, function() run.random:pick(COMMANDS)(run, releases[1], releases[3]) end)
      local counts = {}
      for token in run:ask("get")[run.cluster.members[1]]:gmatch "%d+" do
        counts[tonumber(token)] = (counts[tonumber(token)] or 0) + 1
      end
      for token = 1, sent do
        assert(counts[token] == 1, ("write %d of %d is applied %d times"):format(token, sent, counts[token] or 0))
      end
    end)
  end
end)
