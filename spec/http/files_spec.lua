-- `http.files`, and ranges of a handler's file. files_nginx_spec.lua compares conditions and ranges with nginx's.

local cleanup = require "lunode.test.cleanup"
local data = require "spec.support.data"
local file = require "lunode.file"
local file_io = require "lunode.file_io"
local fs = require "lunode.util.fs"
local http = require "lunode.http"
local loop = require "lunode.loop"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function numbered(lines)
  local list = {}
  for i = 1, lines do
    list[i] = ("%09d\n"):format(i):rep(100)
  end
  return table.concat(list)
end

describe("a folder", function()
  local dir, address

  local function serve(routes, options)
    local server = assert(http.listen("127.0.0.1:0", routes, options))
    local client = http.client("http://" .. server:address())
    cleanup.add(function()
      client:close()
      server:close()
    end)
    address = server:address()
    return function(path, headers, method)
      return assert(client:request(method or "GET", path, { headers = headers }))
    end
  end

  local function serve_public(options)
    return serve({ ["ANY /static/*name"] = http.files(dir .. "/public") }, options)
  end

  local function is_any_open()
    for _, name in ipairs(fs.names "/proc/self/fd") do
      if file_io.resolve("/proc/self/fd/" .. name):find(dir, 1, true) then
        return true
      end
    end
    return false
  end

  before_each(function()
    dir = file_io.resolve(tmp.dir())
    data.sh("cd %s && mkdir -p public/docs public/empty public/.git public2", dir)
    for path, text in pairs {
      ["public/index.html"] = "home", ["public/a b.CSS"] = "style", ["public/docs/index.html"] = "docs",
      ["public/data"] = "0123456789", ["public/.env"] = "secret", ["public/.git/config"] = "secret",
      ["public/docs/.key"] = "secret", ["public2/key"] = "secret", key = "secret",
    } do
      tmp.write(dir .. "/" .. path, text)
    end
    collectgarbage "stop" -- a finalizer must not close what the server has forgotten
    cleanup.add(function() collectgarbage "restart" end)
  end)

  it("has files with their types, and index files", function()
    local get = serve_public()
    for path, expected in pairs {
      [""] = { "home", "text/html; charset=utf-8" }, ["docs/"] = { "docs", "text/html; charset=utf-8" },
      ["a%20b.CSS?v=1"] = { "style", "text/css; charset=utf-8" }, data = { "0123456789", "application/octet-stream" },
    } do
      local response = get("/static/" .. path)
      assert.same(expected, { response.body, response.headers["content-type"] })
    end
    local head, moved = get("/static/data", nil, "HEAD"), get "/static/docs?a=1"
    assert.same({ "10", "bytes", "" }, { head.headers["content-length"], head.headers["accept-ranges"], head.body })
    assert.same({ 301, "./docs/?a=1" }, { moved.status, moved.headers.location })
    assert.equal(405, get("/static/data", nil, "DELETE").status)
    assert.is_false(is_any_open())
  end)

  it("uses the request's path in a route without a parameter", function()
    local public = http.files(dir .. "/public/")
    local get = serve { ["GET /"] = public, ["GET /a%20b.CSS"] = public }
    assert.same({ "home", "style" }, { get("/").body, get("/a%20b.CSS").body })
  end)

  it("sends nothing from outside, and no dot file", function()
    data.sh([[cd %s/public && ln -s ../key up && ln -s "$PWD/../key" absolute && ln -s .. parent &&
      ln -s ../public2 similar && ln -s loop loop && ln -s ../../key empty/index.html && mkfifo pipe &&
      ln -s .env env && ln -s .git git && ln -s docs/.key key]], dir)
    local get = serve_public()
    for _, path in ipairs {
      "up", "absolute", "parent/key", "parent", "similar/key", "loop", "empty/", "pipe", ".env", "%2eenv",
      ".git/config", ".git", "docs/.key", "docs%2F.key", "docs%2findex.html", "docs//index.html", "/data", "data/",
      "data%00", "missing", "missing/a", ("x"):rep(300), ("x/"):rep(3000), "env", "git", "git/config", "key",
    } do
      get "/static/data" -- the next file may then be opened without a thread
      assert.equal(404, get("/static/" .. path).status, path)
    end
    assert.equal(400, get("/static/%2e%2e/key").status)
    assert.is_false(is_any_open())
  end)

  it("follows links that stay inside, and a link to the folder itself when that is replaced", function()
    data.sh([[cd %s && ln -s public current && ln -s "$PWD/public/data" public/absolute && ln -s docs public/manual]],
      dir)
    local get = serve { ["GET /*path"] = http.files(dir .. "/current") }
    assert.same({ "0123456789", "docs" }, { get("/absolute").body, get("/manual/").body })
    data.sh("cd %s && ln -sfn public/docs current", dir)
    assert.equal("docs", get("/").body)
    data.sh("cd %s && cp -r public .release && ln -sfn .release current", dir)
    assert.equal("docs", get("/manual/").body)
  end)

  it("gives a changed file another ETag, even if its size and its date are the same", function()
    local get = serve_public()
    data.sh("cp -p %s/public/data %s/copy", dir, dir)
    local etag = get("/static/data").headers.etag
    assert.equal(304, get("/static/data", { ["If-None-Match"] = etag }).status)
    wait.till(function() -- the kernel's clock for files is coarse
      data.sh("cd %s && printf abcdefghij >public/data && touch -r copy public/data", dir)
      return get("/static/data", { ["If-None-Match"] = etag }).status == 200
    end)
    assert.equal("abcdefghij", get("/static/data", { Range = "bytes=5-", ["If-Range"] = etag }).body)
    assert.is_false(is_any_open())
  end)

  it("lets curl resume a download, also after a client has left", function()
    local text = numbered(2500)
    tmp.write(dir .. "/public/large", text)
    serve_public()
    local stream = assert(task.connect(address))
    stream:write(("GET /static/large HTTP/1.1\r\nHost: a\r\n\r\n"):rep(10))
    stream:read()
    stream:abort()
    for _, size in ipairs { 7, 1500001, #text - 100 } do
      local path = tmp.write(dir .. "/download", text:sub(1, size))
      assert.equal(0, (process.run { "curl", "-sf", "-C", "-", "-o", path, "http://" .. address .. "/static/large" }))
      assert.is_true(tmp.read(path) == text)
    end
    wait.till(function() return not is_any_open() end)
  end)

  it("offers ranges only of what it does not compress, and revalidates both forms", function()
    local text = numbered(5)
    tmp.write(dir .. "/public/a.txt", text)
    local get = serve_public { compress = true }
    local whole = get "/static/a.txt"
    assert.same({ text, "W/" }, { whole.body, whole.headers.etag:sub(1, 2), whole.headers["accept-ranges"] })
    assert.equal(304, get("/static/a.txt", { ["If-None-Match"] = whole.headers.etag }).status)
    assert.equal(200, get("/static/a.txt", { Range = "bytes=1-2", ["Accept-Encoding"] = "gzip" }).status)
    local part = get("/static/a.txt", { Range = "bytes=-3" })
    assert.same({ 206, "05\n" }, { part.status, part.body })
    assert.equal(304, get("/static/a.txt", { ["If-None-Match"] = part.headers.etag }).status)
    wait.till(function() return not is_any_open() end)
  end)

  it("reports a missing folder, and a route that does not say which file it means", function()
    local errors = {}
    local before = loop.on_error(function(err) errors[#errors + 1] = tostring(err) end)
    cleanup.add(function() loop.on_error(before) end)
    local get = serve { ["GET /a/*path"] = http.files(dir .. "/pubic"), ["GET /b/:x/*path"] = http.files(dir) }
    assert.same({ 500, 500 }, { get("/a/data").status, get("/b/x/key").status })
    assert.matches("there is no folder [^\n]*/pubic", errors[1])
    assert.matches("only one parameter", errors[2])
    assert.error_matches(function() http.files "" end, "expected the path of a folder")
  end)

  it("is not needed for a range of a handler's file", function()
    local function open(request)
      return assert(file.open(dir .. "/public/data")), tonumber(request.query.status), {
        ETag = request.query.etag, ["Accept-Ranges"] = request.query.ranges,
      }
    end
    local get = serve { ["ANY /"] = open }
    local function answer(query, validator, method)
      local response = get("/?" .. query, { Range = "bytes=2-4", ["If-Range"] = validator }, method)
      return { response.status, response.body, response.headers["content-range"] }
    end
    assert.same({ 206, "234", "bytes 2-4/10" }, answer "")
    assert.same({ 206, "234", "bytes 2-4/10" }, answer("etag=%221%22", '"1"'))
    assert.same({ 200, "0123456789" }, answer("", '"1"'))
    assert.same({ 200, "0123456789" }, answer("etag=W/%221%22", 'W/"1"'))
    assert.same({ 200, "0123456789" }, answer "ranges=none")
    assert.same({ 200, "0123456789" }, answer("", nil, "POST"))
    assert.same({ 404, "0123456789" }, answer "status=404")
    assert.equal("23456789", get("/", { Range = "bytes=2-" .. ("9"):rep(30) }).body)
    assert.equal(416, get("/", { Range = "bytes=" .. ("9"):rep(30) .. "-" }).status)
    assert.is_false(is_any_open())
  end)
end)

sim_it("a simulated node serves its files", { seeds = 1 }, function(world)
  world:node("web", function()
    local web = require "lunode.http"
    assert(web.listen("0.0.0.0:80", {
      ["GET /*path"] = web.files "./public",
      ["PUT /"] = function() assert(require("lunode.file").write("public/docs/index.html", "9876543210")) end,
    }))
  end, {}, { files = { ["public/docs/index.html"] = "0123456789", ["public/.env"] = "secret" } })
  world:run(1)
  world:call(function()
    local function get(path, headers)
      return assert(http.get("http://web" .. path, { headers = headers }))
    end
    local first = get("/docs/", { Range = "bytes=7-" })
    assert.same({ 206, "789" }, { first.status, first.body })
    assert.same({ 301, 404, 404 }, { get("/docs").status, get("/.env").status, get("/missing").status })
    local function revalidate()
      return {
        get("/docs/", { ["If-None-Match"] = first.headers.etag }).status,
        get("/docs/", { ["If-Modified-Since"] = first.headers["last-modified"] }).status,
      }
    end
    task.sleep(2)
    assert.same({ 304, 304 }, revalidate())
    assert(http.request("PUT", "http://web/"))
    assert.same({ 200, 200 }, revalidate())
  end)
end)
