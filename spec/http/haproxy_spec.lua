-- Nodes behind HAProxy, with the script and the configuration of docs/guide/load-balancer.md.

local body = require "lunode.test.body"
local certificate = require "spec.support.certificate"
local cleanup = require "lunode.test.cleanup"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local process = require "lunode.test.process"
local shell_page = require "spec.support.shell_page"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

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
local function start_load(url)
  local load = { rounds = 0, failures = {}, stale = {} }
  for id = 1, 4 do
    local worker = task.spawn(function()
      local client <close> = http.client(url)
      local function request(method, text, status)
        local headers = id > 2 and { Connection = "close" } or nil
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

it(GUIDE .. " does what it says", function()
  shell_page.follow(GUIDE, tmp.dir())
end)

for kind, own_script in pairs { ["a service"] = false, ["a custom node"] = CUSTOM } do
  it(kind .. " fails no request in a rolling restart and a deploy, and survives a killed member", function()
    local text, host = shell_page.on_own_address(assert(tmp.read(GUIDE)))
    local script, dir, members = own_script or page.blocks(text)[1].code, tmp.dir(), {}
    local url = ("http://%s:7090"):format(host)
    local function start(i)
      members[i] = lunode.start {
        "run", "notes.lua", "--id", "n" .. i, "--data", "n" .. i, "--listen", host .. ":700" .. i, "--port", "708" .. i,
        "--http", host .. ":703" .. i, "--cluster-listen", host .. ":701" .. i, "--election-timeout", "1500",
        "--cluster-init", (("n1=H:7011,n2=H:7012,n3=H:7013"):gsub("H", host)), cwd = dir,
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
    assert.equal("you are 127.0.0.7\n", get(url .. "/address", { source = "127.0.0.7" }).body)
    local load = start_load(url)

    for i = 1, 3 do
      load.continues()
      members[i]:kill "TERM"
      assert.equal(0, members[i]:wait(60))
      start(i)
      await_ready(i)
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
