-- Seven everyday jobs, typed into the prompt on a terminal, against real servers. Together they may take 1.3 times the
-- keystrokes of the best tool for each. A bar stands for Enter, and each port has five digits.

local certificate = require "spec.support.certificate"
local cleanup = require "lunode.test.cleanup"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local redis_cluster = require "spec.support.redis_cluster"
local task = require "lunode.task"
local terminal = require "spec.support.terminal"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local JOBS = {
  smtp = { 'nc -C localhost 28025|EHLO me|QUIT|', 'tcp"28025":talk()|EHLO me|QUIT|' },
  postgres = {
    "openssl s_client -starttls postgres localhost:28432|",
    't=tcp"28432"|t:send((">I4I4"):pack(8,80877103))|t:read()|t:start_tls{ca="cert.pem"}|',
  },
  cluster = { "redis-cli -c -p 28301|get foo|", 'redis(28301,{cluster=true}):get"foo"|' },
  subscription = { "redis-cli -p 28379|subscribe news|", 'r=redis"28379"|r:subscribe"news"|' },
  websocket = { "wscat -c ws://127.0.0.1:28080|hi|", 'ws"ws://127.0.0.1:28080":talk()|hi|' },
  https = { "https --verify=cert.pem :28443|", 'http.get("https://localhost:28443",{tls={ca="cert.pem"}})|' },
  listening = { "nc -lkvnp 28704|", 'l=listen"28704"|' },
}

local CERTIFICATE = "certificate CN=job\n[^\n]*issuer CN=job\n[^\n]*names  localhost, 127.0.0.1\n[^\n]*valid  2"

-- Types a job. After each line, it waits for the next pattern on the screen.
local function perform(job, port, patterns, dir)
  local t = terminal.start { lunode.bin, "repl", cwd = dir, columns = 120 }
  t:wait "lunode>"
  local step = 0
  for line in JOBS[job][2]:gsub("28%d%d%d", port):gmatch "[^|]+" do
    step = step + 1
    t:run(line)
    t:wait(function(screen) return screen:find(patterns[step]) end)
  end
  assert.equal(#patterns, step)
  return t
end

local function start(words, port)
  local server = process.start(words)
  wait.till(function()
    assert(server:is_alive(), server:stderr())
    local stream = task.connect("127.0.0.1", port)
    return stream and not stream:close()
  end, 30, words[1])
  return server
end

local function directory_with_certificate()
  local dir = tmp.dir()
  tmp.write(dir .. "/cert.pem", tmp.read(certificate.make "job"))
  return dir
end

local function output(words)
  local code, out, err = process.run(words)
  assert(code == 0, err)
  return (out:gsub("\n$", ""))
end

-- PostgreSQL refuses to run as root, and another user cannot enter the directories of a spec.
local function start_postgres(port, pem)
  local bin = output { "sh", "-c", "ls -d /usr/lib/postgresql/*/bin | tail -n 1" }
  local dir, is_root = output { "mktemp", "-d", "/tmp/lunode-postgres.XXXXXX" }, output { "id", "-u" } == "0"
  cleanup.add(function()
    output { "rm", "-rf", dir }
  end)
  output { "install", "-m", "600", pem, dir .. "/cert.pem" }
  local function command(...)
    if is_root then
      return { "setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=KILL", cwd = dir, ... }
    end
    return { cwd = dir, ... }
  end
  if is_root then
    output { "chown", "-R", "nobody", dir }
  end
  output(command(bin .. "/initdb", "--no-sync", "--no-locale", "data"))
  local server = start(command(bin .. "/postgres", "-D", "data", "-h", "127.0.0.1", "-p", port, "-k", "", "--ssl=on",
    "--ssl_cert_file=../cert.pem", "--ssl_key_file=../cert.pem", "--fsync=off"), port)
  cleanup.add(function() -- after SIGKILL, its shared memory would stay
    server:kill "QUIT"
    server:wait(30)
  end)
end

local NGINX = [[
daemon off; master_process off; pid pid; error_log stderr;
events {}
http {
  access_log off;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
  server {
    listen 127.0.0.1:%d ssl; ssl_certificate cert.pem; ssl_certificate_key cert.pem;
    return 200 "hello\n";
  }
}
]]

local WEBSOCKET = [[
import asyncio, sys, websockets
async def shout(socket, *_):
    async for message in socket:
        await socket.send(message.upper())
async def main():
    async with websockets.serve(shout, "127.0.0.1", int(sys.argv[1])):
        await asyncio.Future()
asyncio.run(main())]]

describe("the prompt", function()
  it("has an SMTP dialogue", function()
    local port = ports.free()
    start({ "/usr/bin/python3", "-m", "aiosmtpd", "-n", "-l", "127.0.0.1:" .. port }, port)
    perform("smtp", port, {
      '"220 [^\n]*\n.*>\n$', '"250 HELP\\r\\n"\n>\n$', '"221 Bye\\r\\n"\ntcp #1: closed by the peer\nlunode>\n$',
    })
  end)

  it("does PostgreSQL's STARTTLS", function()
    local port, dir = ports.free(), directory_with_certificate()
    start_postgres(port, dir .. "/cert.pem")
    perform("postgres", port, { "\nlunode>\n$", '\ntcp t: "S"\n', '\n"S"\n', CERTIFICATE }, dir)
  end)

  it("gets a key that another node of a Redis cluster has", function()
    local servers = redis_cluster.start(2)
    assert(servers[2]:client():call("SET", "foo", "bar").ok)
    perform("cluster", servers[1].port, { '\n"bar"\n' })
  end)

  it("subscribes, and shows a message above the line that is being typed", function()
    local server = redis.server()
    local t = perform("subscription", server.port, { "\nlunode>\n$", '"subscribe", "news", 1' })
    t:type "1 +"
    t:wait "lunode> 1 +"
    server:client():call("PUBLISH", "news", "rain")
    t:wait '\nredis r: { "message", "news", "rain" }\nlunode> 1 +\n'
  end)

  it("talks to a WebSocket", function()
    local port = ports.free()
    start({ "/usr/bin/python3", "-c", WEBSOCKET, port }, port)
    local t = perform("websocket", port, { "\n>\n$", '\nws #1: "HI"\n>\n$' })
    t:key "C-d"
    t:wait "\nlunode>\n"
  end)

  it("gets a page over HTTPS", function()
    local port, dir = ports.free(), directory_with_certificate()
    start({ "/usr/sbin/nginx", "-e", "stderr", "-p", dir, "-c", tmp.write(dir .. "/conf", NGINX:format(port)) }, port)
    local response = "200 OK\n.*\nserver: nginx[^\n]*\n\nhello\n"
    perform("https", port, { CERTIFICATE .. "[^\n]*\nTLSv1[^\n]*\n" .. response }, dir)
  end)

  it("listens, and answers curl", function()
    local port = ports.free()
    local t = perform("listening", port, { "\nlunode>\n$" })
    local curl = process.start { "curl", "-s", "--noproxy", "*", "http://127.0.0.1:" .. port .. "/a" }
    t:wait 'tcp l[1]: "GET /a HTTP/1.1\\r\\n"\n'
    t:run [[l[1]:send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n" .. l[1]:line():sub(5, 6))]]
    assert.same({ 0, "/a" }, { curl:wait(20), curl:stdout() })
    t:wait "tcp l[1]: closed by the peer\n"
  end)

  it("takes at most 1.3 times the keystrokes of the best tools", function()
    local theirs, ours = 0, 0
    for _, job in pairs(JOBS) do
      theirs, ours = theirs + #job[1], ours + #job[2]
    end
    assert.equal(231, theirs)
    assert.is_true(ours <= 1.3 * theirs, ours)
  end)
end)
