-- Middleware, routes for all methods, and gzip in both directions, on real and simulated connections.

local compress = require "lunode.compress"
local misuse = require "spec.support.misuse"

local TEXT = ("text "):rep(1000)

describe_both("an HTTP server", function(world)
  local http, task

  before_each(function()
    http, task = world:require "lunode.http", world:require "lunode.task"
  end)

  -- Runs `fn(client, address)` in a task, and returns the errors that the server has reported.
  local function with_server(routes, options, fn)
    local loop, reported = world:require "lunode.loop", {}
    local original = loop.on_error(function(err) reported[#reported + 1] = err end)
    local _ <close> = setmetatable({}, { __close = function() loop.on_error(original) end })
    world:await(function()
      local server <close> = assert(http.listen("127.0.0.1:0", routes, options))
      local client <close> = http.client("http://" .. server:address())
      fn(client, server:address())
    end)
    return reported
  end

  it("runs middleware in order around every response", function()
    local shared, seen = { A = "1" }, {}
    local function outer(request, proceed)
      local body, status, headers = proceed()
      seen[#seen + 1] = ("%s %d"):format(request.route, status)
      headers.Seen = #seen
      return status >= 400 and "page " .. status or body, status, headers
    end
    local function inner(request, proceed)
      request.user = request.query.user or request.params.id
      if request.query.deny then return "no", 401 end
      if request.query.crash then error "in middleware" end
      if request.query.slow then task.sleep(60) end
      return proceed()
    end
    local reported = with_server({
      ["GET /users/:id"] = function(request) return request.user, nil, shared end,
      ["GET /empty"] = function() end,
      ["GET /crash"] = function() error "in the route" end,
      ["GET /slow"] = function() task.sleep(60) end,
      ["POST /json"] = function(request) return request:json() end,
    }, { middleware = { outer, inner }, handler_timeout = 0.05, max_body = 10 }, function(client)
      for i, case in ipairs {
        { "/%75sers/ann", "ann", "GET /users/:id 200" }, { "/empty", "", "GET /empty 204" },
        { "/none", "page 404", "nil 404" }, { "/none?deny", "page 401", "nil 401" }, { "/json", "page 405", "nil 405" },
        { "/crash", "page 500", "GET /crash 500" }, { "/empty?crash", "page 500", "GET /empty 500" },
        { "/slow", "page 503", "GET /slow 503" }, { "/empty?slow", "page 503", "GET /empty 503" },
        { "/json", "page 400", "POST /json 400", "{" }, { "/json", "page 413", "POST /json 413", TEXT },
      } do
        local response = assert(client:request(case[4] and "POST" or "GET", case[1], { body = case[4] }))
        assert.same({ case[2], case[3], tostring(i) }, { response.body, seen[i], response.headers.seen })
      end
    end)
    assert.same({ A = "1" }, shared)
    assert.equal(2, #reported)
    assert.matches("in the route %(in the route GET /crash%).*middleware_spec.lua", reported[1])
  end)

  it("lets middleware read, replace and remove a header in any case", function()
    local function change(_, proceed)
      local body, status, headers = proceed()
      headers["Cache-Control"], headers.ETAG, headers.Seen = "no-store", nil, headers["x-own"]
      return body, status, headers
    end
    with_server({
      ["GET /"] = function() return "", 200, { ["cache-control"] = "max-age=9", ETag = '"1"', ["X-Own"] = "a" } end,
    }, { middleware = { change } }, function(client)
      local headers = client:get("/").headers
      assert.same({ "no-store", "a" }, { headers["cache-control"], headers.seen, headers.etag })
    end)
  end)

  it("reports a handler's `nil, err` in the same words with middleware or compression", function()
    local routes, statuses = {
      ["GET /text"] = function() return nil, "a message", "EINVAL" end,
      ["GET /table"] = function() return nil, { code = "EINVAL", message = "a table" }, {} end,
      ["GET /file"] = function()
        return require("lunode.file").open "/nonexistent", 200, { ["content-type"] = "text/html" }
      end,
      ["GET /empty"] = function() return nil, 200 end,
    }, {}
    local function log(_, proceed)
      local body, status, headers = proceed()
      statuses[#statuses + 1] = status
      headers["Content-Type"] = "text/html"
      return body, status, headers
    end
    for _, options in ipairs { {}, { middleware = { log } }, { compress = true } } do
      local reported = with_server(routes, options, function(client)
        assert.same({ 500, 500 }, { client:get("/text").status, client:get("/table").status })
        assert.same({ 500, 200 }, { client:get("/file").status, client:get("/empty").status })
      end)
      assert.equal(3, #reported)
      assert.matches("^the handler returned nil and an error: a message %(in the route GET /text%)", reported[1])
      assert.matches("^the handler returned nil and an error: a table", reported[2])
      assert.matches("^the handler returned 200 and a Content%-Type, but nil as the body", reported[3])
    end
    assert.same({ 500, 500, 500, 200 }, statuses)
  end)

  it("requires a body for a Content-Type only in the response to GET", function()
    local routes = {
      ["ANY /typed"] = function() return nil, 200, { ["Content-Type"] = "application/json" } end,
      ["ANY /failed"] = function() return nil, "a message" end,
    }
    with_server(routes, {}, function(client)
      for method, status in pairs { GET = 500, HEAD = 200, OPTIONS = 200, POST = 200 } do
        assert.same({ status, 500 },
          { client:request(method, "/typed").status, client:request(method, "/failed").status }, method)
      end
    end)
  end)

  it("passes WebSockets through middleware, and reports a response that middleware has lost", function()
    local statuses = {}
    local function forgetful(request, proceed)
      local body, status, headers = proceed()
      statuses[#statuses + 1] = status
      if request.path == "/ws" then return body, status, headers end
    end
    local reported = with_server({
      ["GET /ws"] = function(request) return request:websocket(function(socket) socket:send "hi" end) end,
    }, { middleware = { forgetful }, compress = true }, function(client, address)
      local socket <close> = assert(http.websocket("ws://" .. address .. "/ws"))
      assert.equal("hi", (socket:receive()))
      assert.equal(500, client:get("/").status)
    end)
    assert.same({ 101, 404 }, statuses)
    assert.matches("middleware 1 returned no response", reported[1])
  end)

  it("does not return to middleware if the connection fails during a read of the body", function()
    local started, ended, has_returned = task.event(), task.event(), false
    local function log(_, proceed)
      local _ <close> = setmetatable({}, { __close = function() ended:resolve() end })
      started:resolve()
      proceed()
      has_returned = true
    end
    local routes = { ["POST /"] = function(request) return request:body() end }
    assert.same({}, with_server(routes, { middleware = { log } }, function(_, address)
      local host, port = address:match "(.*):(%d+)"
      local stream = assert(task.connect(host, tonumber(port)))
      stream:write "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf"
      started:wait()
      stream.conn:reset()
      ended:wait()
    end))
    assert.is_false(has_returned)
  end)

  it("prefers the more specific path to a method, and a method to ANY; and gives the raw query", function()
    local routes = {}
    for _, route in ipairs { "ANY /a", "GET /a", "ANY /b/:id", "PUT /*rest", "ANY /*rest" } do
      routes[route] = function(request) return nil, 200, { Route = route, Query = "?" .. request.raw_query } end
    end
    with_server(routes, nil, function(client)
      for asked, route in pairs {
        ["GET /a"] = "GET /a", ["HEAD /a"] = "GET /a", ["PUT /a"] = "ANY /a", ["PUT /b/1"] = "ANY /b/:id",
        ["PUT /c"] = "PUT /*rest", ["PROPFIND /c"] = "ANY /*rest",
      } do
        local headers = client:request(asked:match "(%S+) (%S+)").headers
        assert.same({ route, "?" }, { headers.route, headers.query })
      end
      assert.equal("?b=%41+&a&b=?", client:get("/a?b=%41+&a&b=?").headers.query)
      assert.equal("?x", client:post("/a?x", function(write) write "chunked" end).headers.query)
    end)
  end)

  it("decompresses JSON and forms within max_body, and no other body", function()
    local multipart = '--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n2\r\n--b--\r\n'
    with_server({
      ["POST /json"] = function(request) return request:json() end,
      ["POST /form"] = function(request) return (request:form()) end,
      ["POST /body"] = function(request) return request:json() and request:body() end,
    }, { max_body = 1000 }, function(client)
      local function post(path, body, coding, kind)
        local headers = { ["Content-Encoding"] = coding, ["Content-Type"] = kind }
        local response = client:post(path, body, { headers = headers })
        return response.status .. " " .. response.body
      end
      local packed = compress.gzip "[1]"
      assert.equal("200 [1]", post("/json", packed, "GZip"))
      assert.equal("200 " .. packed, post("/body", packed, "gzip"))
      assert.equal('200 {"a":"1"}', post("/form", compress.gzip "a=1", "gzip", "application/x-www-form-urlencoded"))
      assert.equal('200 {"a":"2"}', post("/form", compress.gzip(multipart), "gzip", "multipart/form-data; boundary=b"))
      assert.matches("^400 .*truncated", post("/json", packed:sub(1, -2), "gzip"))
      assert.matches("^413 after decompression.*max_body", post("/json", compress.gzip(TEXT), "gzip"))
      assert.matches("^415 .*gzip", post("/json", compress.gzip(packed), "gzip, gzip"))
      assert.matches("^415 .*gzip", post("/json", "\x28\xb5\x2f\xfd", "zstd"))
      assert.equal("200 [1]", post("/json", "[1]", "UTF-8"))
    end)
  end)

  it("keeps its state apart from a request's own fields", function()
    local function note(request, proceed)
      for name in ([[begun body_timeout code complete content cors err exchange expects guard keep left old
        max_fields pass_over query_text reader respond size unframed unread]]):gmatch "%S+" do
        assert.is_nil(request[name], name)
        request[name] = 0
      end
      request.read, request.chunks, request.raw_query = true, 0, "redacted"
      return proceed()
    end
    local reported = with_server({
      ["POST /"] = function(request) return request.query.a .. request:form().b, 201 end,
      ["GET /"] = function() error "a bug" end,
    }, { middleware = { note } }, function(client)
      for _, text in ipairs { "short", TEXT:rep(100) } do
        assert.equal("1" .. text, client:request("POST", "/?a=1", { form = { b = text } }).body)
        assert.equal(500, client:get("/").status)
      end
    end)
    assert.equal(2, #reported)
  end)

  it("lets a handler read max_body, and change it for one request", function()
    local text = ("x"):rep(500)
    with_server({
      ["POST /"] = function(request)
        assert.equal(100, request.max_body)
        request.max_body = tonumber(request.query.limit or 100)
        return tostring(#request:json())
      end,
    }, { max_body = 100 }, function(client)
      local function chunked(write) write(('"%s"'):format(text)) end
      local small = compress.gzip(('"%s"'):format(text))
      for body, headers in pairs { [chunked] = {}, [small] = { ["Content-Encoding"] = "gzip" } } do
        assert.equal("500", client:post("/?limit=1000", body, { headers = headers }).body)
        assert.matches("longer than 100 bytes", client:post("/", body, { headers = headers }).body)
        assert.matches("longer than 90 bytes", client:post("/?limit=90", body, { headers = headers }).body)
      end
    end)
  end)

  it("names the encoding that it accepts in a 415", function()
    for _, options in ipairs { {}, { middleware = { function(_, proceed) return proceed() end } } } do
      with_server({ ["POST /"] = function(request) return request:json() end }, options, function(client)
        local response = client:post("/", "\xff", { headers = { ["Content-Encoding"] = "br" } })
        assert.same({ 415, "gzip" }, { response.status, response.headers["accept-encoding"] })
      end)
    end
  end)

  it("takes a form that is not compressed, whatever its Content-Encoding says", function()
    with_server({ ["POST /"] = function(request) return request:form().name end }, nil, function(client)
      for _, coding in ipairs { "ISO-8859-1", "binary", "gzip" } do
        local headers = { ["Content-Encoding"] = coding, ["Content-Type"] = "application/x-www-form-urlencoded" }
        assert.equal("J\xfcrgen", client:post("/", "name=J\xfcrgen", { headers = headers }).body)
      end
    end)
  end)

  it("compresses whole text for the clients that accept it", function()
    with_server({
      ["GET /"] = function(request)
        local query = request.query
        return query.body or query.json and { TEXT } or TEXT, math.tointeger(query.status), query.name and {
          [query.name] = query.value,
        }
      end,
    }, { compress = true }, function(client)
      local function get(query, accepted, method)
        return client:request(method or "GET", "/", { query = query, headers = { ["Accept-Encoding"] = accepted } })
      end
      for accepted, is_packed in pairs {
        gzip = true, ["br, GZIP ; q=0.5"] = true, ["*"] = true, ["gzip;q=0, *"] = false, identity = false, [""] = false,
      } do
        local response = get({}, accepted)
        assert.equal(TEXT, is_packed and compress.gunzip(response.body) or response.body)
        assert.same({ is_packed and "gzip" or nil, "Accept-Encoding" },
          { response.headers["content-encoding"], response.headers.vary })
      end
      for _, query in ipairs {
        { name = "Content-Digest", value = "x" },
        { body = "short" }, { status = 206 }, { name = "Content-Type", value = "image/png" },
        { name = "cache-control", value = "no-transform" }, { name = "content-encoding", value = "br" },
      } do
        assert.equal(query.body or TEXT, get(query, "gzip").body)
      end
      local headers = get({ json = 1, name = "etag", value = '"1"' }, "gzip").headers
      assert.same({ "application/json", 'W/"1"' }, { headers["content-type"], headers.etag })
      assert.equal("Cookie, Accept-Encoding", get({ name = "vary", value = "Cookie" }, "gzip").headers.vary)
      assert.equal(tostring(#get({}, "gzip").body), get({}, "gzip", "HEAD").headers["content-length"])
    end)
  end)

  it("answers a conditional GET with the ETag and the Vary of its 200", function()
    local function route(body, etag, matches)
      return function(request)
        if matches(request.headers["if-none-match"] or "", etag) then return nil, 304, { ETag = etag } end
        return body, 200, { ETag = etag }
      end
    end
    local function contains(header, etag) return header:find(etag, 1, true) end
    with_server({
      ["ANY /equal"] = route(TEXT, '"1"', rawequal), ["GET /weak"] = route(TEXT, 'W/"1"', rawequal),
      ["GET /contains"] = route(TEXT, '"1"', contains), ["GET /short"] = route("short", '"1"', rawequal),
    }, { compress = true }, function(client)
      local function ask(method, path, accepted, etag)
        return client:request(method, path, { headers = { ["Accept-Encoding"] = accepted, ["If-None-Match"] = etag } })
      end
      for _, path in ipairs { "/equal", "/weak", "/contains", "/short" } do
        for _, accepted in ipairs { "gzip", "identity" } do
          local etag = ask("GET", path, accepted).headers.etag
          local again = ask("GET", path, accepted, etag)
          assert.same({ 304, etag, "Accept-Encoding" },
            { again.status, again.headers.etag, again.headers.vary, again.headers["content-encoding"] }, path)
        end
      end
      assert.equal(304, ask("HEAD", "/equal", "gzip", '"0", W/"1"').status)
      assert.equal(200, ask("POST", "/equal", "gzip", '"0", W/"1"').status)
      assert.equal(200, ask("GET", "/equal", "gzip", 'W/"11"').status)
    end)
  end)

  it("delays no write of a stream by compression", function()
    local received
    with_server({
      ["GET /"] = function(request)
        return function(write)
          write "data: 1\n\n"
          received:wait()
          write "data: 2\n\n"
        end, 200, { ["Content-Type"] = request.query.type }
      end,
    }, { compress = true }, function(client)
      for kind, vary in pairs { ["text/event-stream"] = false, ["application/x-ndjson"] = "Accept-Encoding" } do
        received = task.event()
        local response <close> = client:get("/", { query = { type = kind }, stream = true })
        assert.same({ "data: 1\n\n", vary }, { response:read(), response.headers.vary or false })
        received:resolve()
        assert.equal("data: 2\n\n", response:read())
        assert.same({}, { response:read() })
      end
    end)
  end)
end)

describe("lunode.http", function()
  local http = require "lunode.http"

  it("refuses a route with a method that no request can have", function()
    assert.error_matches(function() http.listen("127.0.0.1:0", { ["GTE /"] = print }) end, "GTE / is never called")
  end)

  it("does not end the caller of a request with a callback for a bad URL or timeout", function()
    local loop, reported = require "lunode.loop", {}
    local original = loop.on_error(function(err) reported[#reported + 1] = err end)
    local _ <close> = setmetatable({}, { __close = function() loop.on_error(original) end })
    require "spec.support.in_task"(function()
      http.get("a subscriber's typo", { callback = print })
      http.get("http://127.0.0.1:1", { callback = print, timeout = -1, redirects = 1 })
      require("lunode.task").sleep(0)
    end)
    assert.matches("a URL must be.*option 'timeout'", table.concat(reported))
  end)

  it("reports a wrong option at the caller's line", function()
    local any, url, tls = "127.0.0.1:0", "://127.0.0.1:1", { tls = { zzz = 1 } }
    misuse("got nil at position 1", function() http.listen(any, {}, { middleware = { nil, print } }) end)
    misuse("a list of functions", function() http.listen(any, {}, { middleware = { print, log = print } }) end)
    misuse("zzz", function() http.listen(any, {}, { cors = { zzz = 1 } }) end)
    misuse("zzz", function() http.listen(any, {}, tls) end)
    require "spec.support.in_task"(function()
      misuse("zzz", function() http.get("http" .. url, { zzz = 1 }) end)
      misuse("zzz", function() http.get("http" .. url, { zzz = 1, callback = print }) end)
      misuse("zzz", function() http.get("https" .. url, tls) end)
      misuse("zzz", function() http.websocket("ws" .. url, { zzz = 1 }) end)
      misuse("zzz", function() http.websocket("wss" .. url, tls) end)
    end)
  end)
end)
