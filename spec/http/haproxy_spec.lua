-- Nodes behind HAProxy, with the script and the configuration of docs/guide/load-balancer.md.

local body = require "lunode.test.body"
local certificate = require "spec.support.certificate"
local cleanup = require "lunode.test.cleanup"
local crypto = require "lunode.crypto"
local http = require "lunode.http"
local jwt = require "lunode.jwt"
local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local process = require "lunode.test.process"
local shell_page = require "spec.support.shell_page"
local task = require "lunode.task"
local tier = require "spec.support.tier"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local full_it = tier.full_only(it)

local GUIDE = "docs/guide/load-balancer.md"
local HAPROXY = "/usr/sbin/haproxy"

local CUSTOM = [[
return require("lunode.node").define { name = "notes", settings = { port = 7080 }, start = function(self)
  local notes = {}
  local raft = self:replicate {
    forward = true, state = notes, apply = function(state, note) state[note.id] = note.text return true end,
  }
  assert(require("lunode.http").listen(self.address:gsub("%d+$", self.settings.port), {
    ["PUT /notes/:id"] = function(request)
      local _, err = raft:propose { id = request.params.id, text = request:body() }
      return err and err.message, err and 503
    end,
    ["GET /notes/:id"] = function(request)
      local _, err = raft:read()
      return err and err.message or notes[request.params.id] or "", err and 503
    end,
    ["GET /address"] = function(request) return "you are " .. request.peer .. "\n" end,
  }, { proxy_protocol = true }))
end }]]

local function till(predicate, what)
  body.extend()
  return wait.till(predicate, 60, what)
end

local function get(url, options)
  local outcome
  task.spawn(function() outcome = { http.get(url, options) } end)
  return table.unpack(till(function() return outcome end, url), 1, 2)
end

local function start_haproxy(config)
  return process.start { HAPROXY, "-db", "-f", tmp.write(tmp.dir() .. "/haproxy.cfg", config) }
end

-- Four clients, each of which writes a note and reads it back. Two keep their connections.
local function start_load(url, token)
  local load = { rounds = 0, failures = {}, stale = {} }
  for id = 1, 4 do
    local worker = task.spawn(function()
      local client <close> = http.client(url)
      local function request(method, text, status)
        local headers = { Connection = id > 2 and "close" or nil, Authorization = token and "bearer " .. token() }
        local response, err = client:request(method, "/notes/" .. id, { body = text, headers = headers })
        if response and response.status == status then
          return response
        end
        table.insert(load.failures, ("%s: %s"):format(method, err or response.status .. " " .. response.body))
      end
      for round = 1, math.maxinteger do
        local response = request("PUT", tostring(round), 204) and request("GET", nil, 200)
        if response and response.body ~= tostring(round) then
          table.insert(load.stale, ("%s after %d"):format(response.body, round))
        end
        load.rounds = load.rounds + (response and 1 or 0)
        task.sleep(0.005) -- the rate of the load
      end
    end)
    cleanup.add(function() worker:cancel() end)
  end
  function load.continues()
    local goal = load.rounds + 100
    till(function() return load.rounds >= goal end, "more requests")
  end
  return load
end

-- Returns HAProxy's URL, the directory, the members, and a function that restarts one.
local function start_cluster(script)
  local text, host = shell_page.on_own_address(assert(tmp.read(GUIDE)))
  local url, dir, members = ("http://%s:7090"):format(host), tmp.dir(), {}
  local function start(i)
    members[i] = lunode.start {
      "run", "notes.lua", "--id", "n" .. i, "--data", "n" .. i, "--listen", host .. ":700" .. i, "--port", "708" .. i,
      "--http", host .. ":703" .. i, "--cluster-listen", host .. ":701" .. i, "--election-timeout", "1500",
      "--cluster-init", (("n1=H:7011,n2=H:7012,n3=H:7013"):gsub("H", host)), cwd = dir,
      "--reload-grace", "600", "--shutdown-grace", "600",
    }
  end
  local function await_ready(i)
    till(function()
      assert(members[i]:is_alive(), members[i]:stderr())
      return (get(("http://%s:703%d/readyz"):format(host, i)) or {}).status == 200
    end, "readiness")
  end
  tmp.write(dir .. "/notes.lua", script)
  for _, step in ipairs { start, await_ready } do
    for i = 1, 3 do
      step(i)
    end
  end
  start_haproxy(text:match "<<'END'\n(.-\n)END\n")
  till(function() return get(url .. "/address") end, "HAProxy")
  return url, dir, members, function(i)
    members[i]:kill "TERM"
    body.extend()
    assert.equal(0, members[i]:wait(60))
    start(i)
    await_ready(i)
  end
end

it(GUIDE .. " does what it says", function()
  shell_page.follow(GUIDE, tmp.dir())
end)

for kind, own_script in pairs { ["a service"] = false, ["a custom node"] = CUSTOM } do
  it(kind .. " fails no request in a rolling restart and a deploy, and survives a killed member", function()
    local script = own_script or page.blocks(assert(tmp.read(GUIDE)))[1].code
    local url, dir, members, restart = start_cluster(script)
    assert.equal("you are 127.0.0.7\n", get(url .. "/address", { source = "127.0.0.7" }).body)
    local load = start_load(url)

    for i = 1, 3 do
      load.continues()
      restart(i)
    end
    load.continues()
    assert.same({}, load.failures)

    tmp.write(dir .. "/new.lua", (script:gsub("you are", "hello")))
    local code, out, err = lunode.run { "deploy", "new.lua", "n1", "n2", "n3", cwd = dir }
    assert.equal(0, code, out .. err)
    load.continues()
    assert.same({}, load.failures)
    assert.matches("^hello ", get(url .. "/address").body)

    local status = select(2, lunode.run { "cluster", "status", "--data", "n1", cwd = dir })
    members[tonumber(status:match "\nn(%d) +leader" or error(status))]:kill "KILL"
    load.continues()
    assert.same({}, load.stale)
    for _, member in ipairs(members) do
      assert.not_matches("proxy_protocol", member:stderr())
    end
  end)
end

local WITH_TOKENS = [[
local http, jwt, task = require "lunode.http", require "lunode.jwt", require "lunode.task"
local service = require "lunode.service"
local keys = jwt.key_set("http://PROVIDER/keys", { min_interval = 0.2, timeout = 25 })
local function authenticate(request, proceed)
  local claims, err = jwt.verify(http.authorization(request), keys)
  if not claims then return err, 401 end -- HAProxy would hide a 503
  return proceed()
end
return service.define { name = "notes", settings = { port = 7080 },
  write = { put = function(ctx, id, text) ctx.store:put(id, text) return true end },
  read = { get = function(ctx, id) return ctx.store:get(id) end },
  serve = function(node)
    local _ <close> = require("lunode.readiness").hold "no keys"
    assert(keys:wait())
    assert(http.listen(node.host .. ":" .. service.settings.port, {
      ["PUT /notes/:id"] = function(request) assert(node:call("put", { request.params.id, request:body() })) end,
      ["GET /notes/:id"] = function(request) return (assert(node:call("get", { request.params.id }))) end,
      ["GET /download"] = function()
        return function(write)
          for _ = 1, 20 do
            write "row\n"
            task.sleep(1)
          end
        end, 200, { ["Content-Type"] = "text/csv", Member = node.id }
      end,
    }, { proxy_protocol = true, compress = true, middleware = { authenticate } }))
  end }]]

full_it("a service refuses no valid token and completes a download through rotations, deploys and restarts", function()
  local published, fetches, is_down, token = {}, 0, false, nil
  local function rotate()
    local public, private = crypto.keypair()
    local x = crypto.base64url(public)
    published = { { kty = "OKP", crv = "Ed25519", kid = x, x = x }, published[1], published[2] }
    token = jwt.sign({ exp = 1 << 40 },
      { kty = "OKP", crv = "Ed25519", kid = x, x = x, d = crypto.base64url(private) })
  end
  local provider <close> = assert(http.listen("127.0.0.1:0", { ["GET /keys"] = function()
    fetches = fetches + 1
    local set, status = { keys = published }, (is_down or fetches % 2 == 1) and 502 or 200
    task.sleep(0.6) -- a slow provider
    return set, status
  end }))
  rotate()
  local script = WITH_TOKENS:gsub("PROVIDER", provider:address())
  local url, dir, _, restart = start_cluster(script)
  local load = start_load(url, function() return token end)
  local function deploy(version)
    tmp.write(dir .. "/new.lua", script .. " -- " .. version)
    local code, out, err = lunode.run { "deploy", "new.lua", "n1", "n2", "n3", cwd = dir }
    assert.equal(0, code, out .. err)
    load.continues()
  end
  local download = assert(get(url .. "/download", { stream = true, headers = { Authorization = "Bearer " .. token } }))
  is_down = true
  deploy(2)
  is_down = false
  for i = 0, 2 do
    rotate()
    restart((tonumber(download.headers.member:sub(2)) - 1 + i) % 3 + 1)
    load.continues()
  end
  rotate()
  deploy(3)
  assert.same({ {}, {} }, { load.failures, load.stale })
  require "spec.support.in_task"(function()
    local rows = ""
    for piece in download:chunks() do
      rows = rows .. piece
    end
    assert.equal(("row\n"):rep(20), rows)
  end)
end)

for _, header in ipairs { "send-proxy", "send-proxy-v2" } do
  it("HAProxy's " .. header .. " precedes TLS, and its health check is accepted", function()
    local host, pem, checks = select(2, shell_page.on_own_address ""), certificate.make "own", 0
    local server <close> = assert(http.listen(host .. ":7443", {
      ["GET /"] = function(request) return request.peer .. " " .. request.certificate.common_name end,
      ["GET /check"] = function() checks = checks + 1 end,
    }, { proxy_protocol = { "127.0.0.0/8" }, tls = { cert = pem, ca = pem, verify = "optional" } }))
    start_haproxy(table.concat({
      "listen tls", "mode tcp", "timeout connect 20s", "timeout client 20s", "timeout server 20s",
      "bind " .. host .. ":7090", "option httpchk GET /check",
      ("server one %s %s check check-ssl check-send-proxy verify none inter 20s\n"):format(server:address(), header),
    }, "\n"))
    till(function() return checks > 0 end, "a health check")
    local options = { source = "127.0.0.7", tls = { cert = pem, ca = pem, server_name = "localhost" } }
    assert.equal("127.0.0.7 own", assert(get(("https://%s:7090"):format(host), options)).body)
  end)
end
