-- The option `cors` of http.listen, by its headers and as Chromium enforces it.

local browser = require "spec.support.browser"
local http = require "lunode.http"
local task = require "lunode.task"

local APP = "https://app.example"

local ROUTES = {
  ["PUT /item"] = function(request) return request:json(), 200, { ["X-Version"] = "7" } end,
  ["GET /events"] = function()
    return function(write)
      write "data: first\n\n"
      task.event():wait()
    end, 200, { ["Content-Type"] = "text/event-stream" }
  end,
  ["GET /socket"] = function(request)
    return request:websocket(function(socket)
      socket:send(assert(socket:receive()))
      socket:close(4000, "done")
    end)
  end,
}

local function ask(server, method, path, headers)
  local response = assert(http.request(method, "http://" .. server:address() .. path, { headers = headers }))
  local found = { response.status, vary = response.headers.vary }
  for name, value in pairs(response.headers) do
    found[name:match "^access%-control%-(.*)" or 2] = name:find "^access" and value or nil
  end
  return found
end

describe("CORS", function()
  it("permits the listed origins only, also in error responses", function()
    local server <close> = assert(http.listen("127.0.0.1:0", ROUTES, {
      cors = { origins = { APP }, credentials = true, expose = { "X-A", "X-B" } },
    }))
    local function allowed(fields)
      fields.vary, fields["allow-origin"], fields["allow-credentials"] = "Origin", APP, "true"
      fields["expose-headers"] = "X-A, X-B"
      return fields
    end
    local preflight = {
      Origin = APP, ["Access-Control-Request-Method"] = "PUT", ["Access-Control-Request-Headers"] = "a",
    }
    assert.same(allowed { 204, ["allow-methods"] = "PUT", ["allow-headers"] = "a", ["max-age"] = "600" },
      ask(server, "OPTIONS", "/item", preflight))
    assert.same(allowed { 400 }, ask(server, "PUT", "/item", { Origin = APP }))
    assert.same(allowed { 405 }, ask(server, "OPTIONS", "/item", { Origin = APP }))
    preflight.Origin = APP .. ".other"
    assert.same({ 403, vary = "Origin" }, ask(server, "OPTIONS", "/item", preflight))
    assert.same({ 404, vary = "Origin" }, ask(server, "GET", "/"))
    local open <close> = assert(http.listen("127.0.0.1:0", ROUTES, { cors = { origins = "*" } }))
    assert.same({ 404, ["allow-origin"] = "*" }, ask(open, "GET", "/"))
  end)

  it("refuses settings that could not work or are unsafe", function()
    for words, cors in pairs {
      ["must be \"*\" or a list"] = { origins = APP }, ["got " .. APP .. "/"] = { origins = { APP .. "/" } },
      ["got app.example"] = { origins = { "app.example" } }, [":443"] = { origins = { APP .. ":443" } },
      ["got https://*.example"] = { origins = { "https://*.example" } }, ["did you mean origins"] = { origin = "*" },
      ["list the origins"] = { origins = "*", credentials = true },
    } do
      assert.matches(words, select(2, pcall(http.listen, "127.0.0.1:0", {}, { cors = cors })), 1, true)
    end
  end)

  it("lets a page in Chromium use fetch, server-sent events and a WebSocket where its origin is allowed", function()
    local done, script = task.event(), nil
    local site <close> = assert(http.listen("127.0.0.1:0", {
      -- The image keeps the page loading until the script has reported.
      ["GET /"] = function() return '<img src="/hold">' .. script, 200, { ["Content-Type"] = "text/html" } end,
      ["GET /hold"] = function() done:wait() end,
      ["POST /done"] = function(request) done:resolve(request:json()) end,
    }))
    local allowing <close> = assert(http.listen("127.0.0.1:0", ROUTES, {
      cors = { origins = { "http://" .. site:address() }, credentials = true, expose = { "X-Version" } },
    }))
    local refusing <close> = assert(http.listen("127.0.0.1:0", ROUTES, { cors = { origins = { APP } } }))
    script = ([[<script>
      const put = (host) => fetch(`http://${host}/item`, {
        method: "PUT", body: "[1]", credentials: "include", headers: { "Content-Type": "application/json", "X-A": "b" },
      }).then(async (response) => await response.text() + response.headers.get("X-Version"), () => "refused");
      const listen = (host) => new Promise((resolve) => {
        const source = new EventSource(`http://${host}/events`);
        source.onmessage = source.onerror = (event) => { source.close(); resolve(event.data ?? "refused"); };
      });
      const talk = (host) => new Promise((resolve) => {
        const socket = new WebSocket(`ws://${host}/socket`), text = "\u2603".repeat(100000);
        let echoed = false;
        socket.onopen = () => socket.send(text);
        socket.onmessage = (event) => { echoed = event.data === text; };
        socket.onclose = (event) => resolve(`${echoed} ${event.code} ${event.wasClean}`);
      });
      Promise.all(["%s", "%s"].flatMap((host) => [put(host), listen(host), talk(host)]))
        .then((results) => fetch("/done", { method: "POST", body: JSON.stringify(results) }));
    </script>]]):format(allowing:address(), refusing:address())
    browser.dom("http://" .. site:address())
    assert.same({ "[1]7", "first", "true 4000 true", "refused", "refused", "false 1006 false" }, done:wait())
  end)
end)

describe("server:close with a grace period", function()
  it("drops a stream that does not end", function()
    local server = assert(http.listen("127.0.0.1:0", ROUTES))
    local response <close> = assert(http.get("http://" .. server:address() .. "/events", { stream = true }))
    assert.equal("data: first\n\n", response:read())
    server:close(0.01)
    assert.equal("ECONNRESET", select(3, response:read()))
  end)
end)
