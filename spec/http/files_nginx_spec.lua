-- `http.files` and nginx serve one folder, and must answer generated requests alike. The files do not change.
--
-- The generator leaves out the requests for which nginx departs from RFC 9110: it applies Range to HEAD, evaluates a
-- date beside an ETag condition, and fails If-Unmodified-Since for an invalid date.

local data = require "spec.support.data"
local http = require "lunode.http"
local ports = require "lunode.test.ports"
local prng = require "spec.support.prng"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SEED, REQUESTS = tonumber(os.getenv "LUNODE_SEED") or 1, 800
local MODIFIED = 1000000000

local CONFIG = [[
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
  access_log off;
  log_not_found off;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  types { text/html html; image/png png; application/json json; }
  default_type application/octet-stream;
  charset utf-8;
  if_modified_since before;
  max_ranges 1;
  keepalive_requests 100000;
  server { listen 127.0.0.1:%d; root public; }
}]]

-- The sizes reach each way of sending: with the head, in copied chunks, and by the kernel.
local SIZES = {
  ["/index.html"] = 1, ["/a.json"] = 10, ["/docs/index.html"] = 1000, ["/docs/b c.png"] = 20000, ["/large"] = 150000,
}
local PATHS = {
  "/", "/index.html", "/a.json", "/a.json?x=1", "/%61.json", "/docs/", "/docs/b%20c.png", "/large", "/docs", "/missing",
  "/a.json/", "/docs/missing/",
}

local function start_nginx(dir)
  if not os.execute "test -x /usr/sbin/nginx" then
    pending "nginx is not installed (./dev test --all installs it)"
  end
  local port = ports.free()
  tmp.write(dir .. "/nginx.conf", CONFIG:format(port))
  local nginx = process.start { "/usr/sbin/nginx", "-p", dir, "-e", "stderr", "-c", "nginx.conf" }
  wait.till(function()
    assert(nginx:is_alive(), nginx:stderr())
    return tmp.read(dir .. "/nginx.pid")
  end)
  return "127.0.0.1:" .. port
end

local function draw_range(random, size)
  local function position()
    return random:pick { 0, 1, size - 1, size, size + 1, random:int(0, size), random:int(0, size) }
  end
  return random:pick {
    ("bytes=%d-%d"):format(position(), position()), ("bytes=%d-%d"):format(position(), position()),
    ("bytes=%d-"):format(position()), ("bytes=-%d"):format(position()), ("Bytes= 0%d-"):format(position()),
    random:pick { "bytes=0-0,-1", "lines=1-2", "bytes=a-b", "bytes=-", "bytes=1" },
  }
end

-- ETAG stands for each server's own.
local function draw_headers(random, method, size)
  local function date()
    return http.date(MODIFIED + random:int(-1, 1))
  end
  local function etags()
    return random:pick { "ETAG", "W/ETAG", '"other"', '"other", ETAG', 'W/"other",W/ETAG', "*" }
  end
  local headers = {}
  if random:odds(0.1) then
    headers["If-Match"] = etags()
  elseif random:odds(0.1) then
    headers["If-Unmodified-Since"] = date()
  end
  if random:odds(0.15) then
    headers["If-None-Match"] = etags()
  elseif random:odds(0.15) then
    headers["If-Modified-Since"] = random:odds(0.8) and date() or "yesterday"
  end
  if method == "GET" and random:odds(0.7) then
    headers.Range = draw_range(random, size)
  end
  if random:odds(0.3) then
    headers["If-Range"] = random:pick { "ETAG", "ETAG", "W/ETAG", '"other"', date(), date() }
  end
  return headers
end

local function observe(client, method, path, drawn)
  local etag, headers = assert(client:request("HEAD", path)).headers.etag or '"none"', {}
  for name, value in pairs(drawn) do
    headers[name] = value:gsub("ETAG", etag)
  end
  local response = assert(client:request(method, path, { headers = headers }))
  local got = response.headers
  local seen = { status = response.status, range = got["content-range"] }
  if response.status < 300 then
    seen.body, seen.length, seen.type = response.body, got["content-length"], got["content-type"]
  end
  if response.status < 300 or response.status == 304 then
    seen.modified, seen.has_etag = got["last-modified"], got.etag == etag
  end
  return seen
end

it("http.files answers generated requests as nginx does", function()
  local dir, random = tmp.dir(), prng.new(SEED)
  data.sh("mkdir -p %s/public/docs", dir)
  for path, size in pairs(SIZES) do
    local numbers = {}
    for i = 1, size // 2 + 1 do
      numbers[i] = i
    end
    tmp.write(dir .. "/public" .. path, table.concat(numbers, " "):sub(1, size))
  end
  data.sh("find %s/public -exec touch -d @" .. MODIFIED .. " {} +", dir)
  local server <close> = assert(http.listen("127.0.0.1:0", { ["GET /*path"] = http.files(dir .. "/public") }))
  local own <close> = http.client("http://" .. server:address())
  local reference <close> = http.client("http://" .. start_nginx(dir))
  local statuses = {}
  for _ = 1, REQUESTS do
    local method, path = random:odds(0.85) and "GET" or "HEAD", random:pick(PATHS)
    local size = tonumber(assert(reference:request("HEAD", path)).headers["content-length"])
    local headers = draw_headers(random, method, size)
    local expected = observe(reference, method, path, headers)
    local request = ("seed %d: %s %s %s"):format(SEED, method, path, http.unescape(http.encode_query(headers)))
    assert.same(expected, observe(own, method, path, headers), request)
    statuses[expected.status] = true
  end
  for _, status in ipairs { 200, 206, 301, 304, 404, 412, 416 } do
    assert.is_true(statuses[status], status)
  end
end)
