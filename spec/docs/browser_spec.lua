-- The page and the proxy of docs/guide/watch.md, and the proxy of docs/guide/http.md, in Chromium and nginx.

local browser = require "spec.support.browser"
local http = require "lunode.http"
local mailbox = require "spec.support.mailbox"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local services = require "spec.support.services"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local GUIDE = assert(tmp.read "docs/guide/watch.md")

local function start_nginx(guide, heading, address, members)
  if not os.execute "test -x /usr/sbin/nginx" then
    pending "nginx is not installed (./dev test --all installs it)"
  end
  local dir = tmp.dir()
  local site = guide:match("## " .. heading .. "\n.-```nginx\n(.-)```"):gsub("listen 80", "listen " .. address)
    :gsub("10%.0%.0%.(%d):8080", function(i) return members[tonumber(i)] end)
  local paths = ("client_body proxy fastcgi uwsgi scgi"):gsub("%S+", "%0_temp_path %0;")
  tmp.write(dir .. "/nginx.conf",
    ("daemon off; master_process off; pid pid; events {} http { access_log off; %s %s }"):format(paths, site))
  return process.start { "/usr/sbin/nginx", "-p", dir, "-e", "stderr", "-c", "nginx.conf" }
end

describe("a page of another origin, behind nginx", function()
  it("watches as a user, resumes after a restart of the cluster, and stops when its password is removed", function()
    local proxy, webs, seen, done = "127.0.0.1:" .. ports.free(), {}, {}, task.event()
    for i = 1, 3 do
      webs[i] = "127.0.0.1:" .. ports.free()
    end
    local site <close> = assert(http.listen("127.0.0.1:0", {
      ["GET /hold"] = function() done:wait() end, -- keeps the page loading
      ["POST /seen"] = function(request) seen[#seen + 1] = request:body() end,
      ["GET /"] = function()
        return ([[<img src="/hold"><script>%s
          let sent = Promise.resolve();
          const report = (body) => { sent = sent.then(() => fetch("/seen", { method: "POST", body })); };
          EventSource = class extends EventSource {
            constructor(url) {
              super(url);
              this.addEventListener("failure", (event) => report(JSON.parse(event.data).code));
              this.addEventListener("error", () => this.readyState === EventSource.CLOSED && report("closed"));
            }
          };
          watch("http://%s", "box/", "Basic " + btoa("ann:secret"),
            (rows, batch) => report((batch.snapshot ? "snapshot " : "rows ") + [...rows.values()]));
        </script>]]):format(GUIDE:match "```js\n(.-)```", proxy), 200, { ["Content-Type"] = "text/html" }
      end,
    }, { handler_timeout = 3600 }))
    local origin = "http://" .. site:address()
    local nginx = start_nginx(GUIDE, "The proxy", proxy, webs)
    local secret = "--cluster-secret=" .. ("s"):rep(32)
    local cluster = services.start(mailbox.SCRIPT, 3, "--requirepass=admin", secret, function(i)
      local options = {}
      for word in GUIDE:match "\n    lunode run inbox.lua ([^\n]*)":gmatch "%S+" do
        options[#options + 1] = word:gsub("^[%d.]+:%d+$", webs[i]):gsub("http://localhost:5173", origin)
      end
      return options
    end)
    local client <close> = service.connect(cluster.addresses, { password = "admin", timeout = 120 })
    assert(client:call("service.acl", { "SETUSER", "ann", "on", ">secret", "+@read", "~box/*" }))
    client:put("k", "box/a", "a")

    local function await(what, condition)
      wait.till(condition or function() return table.concat(seen, "\n"):find(what, 1, true) end, 120, what)
    end
    local chromium = browser.start(origin)
    await "snapshot a"
    client:put("k", "box/b", "b")
    await "rows a,b"

    for _, node in ipairs(cluster.nodes) do
      node:kill "KILL"
      node:wait(30)
    end
    local logged = #nginx:stderr()
    await("two attempts without a member", function()
      return select(2, nginx:stderr():sub(logged):gsub("connect%(%) failed", "")) > 3
    end)
    cluster.start(1)
    await "ENOLEADER"
    cluster.start(2)
    cluster.start(3)
    client:put("k", "box/c", "c")
    await "rows a,b,c"

    assert(client:call("service.acl", { "SETUSER", "ann", "resetpass", ">new" }))
    client:put("k", "box/d", "d")
    await "closed"
    done:resolve()
    assert.equal(0, chromium:wait(60))
    local story = table.concat(seen, "; "):gsub("E%u+; ", "")
    assert.equal("snapshot a; rows a,b; rows a,b,c; closed", story)
  end)
end)

it("a WebSocket behind nginx accepts the proxy's own origin, and no other", function()
  local proxy = "127.0.0.1:" .. ports.free()
  local server <close> = assert(http.listen("127.0.0.1:0", {
    ["GET /"] = function() return "up" end,
    ["GET /socket"] = function(request) return request:websocket(function(socket) socket:send "hello" end) end,
  }))
  start_nginx(assert(tmp.read "docs/guide/http.md"), "A WebSocket behind nginx", proxy, { server:address() })
  wait.till(function() return http.get("http://" .. proxy) end, 60, "nginx")
  local function open(origin)
    return http.websocket("ws://" .. proxy .. "/socket", { headers = { Origin = origin } })
  end
  local socket <close> = assert(open("http://" .. proxy))
  assert.equal("hello", (socket:receive()))
  assert.matches("403", (select(2, open "http://127.0.0.1")))
end)
