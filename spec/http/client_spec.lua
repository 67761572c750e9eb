-- lunode.http's client, on real sockets and in the simulator.

local certificate = require "spec.support.certificate"
local misuse = require "spec.support.misuse"
local process = require "lunode.test.process"

describe_both("an HTTP client", function(world)
  local http, task, connections

  -- A server on the test's own machine, which counts its connections.
  local function serve(routes, options)
    http, task = world:require "lunode.http", world:require "lunode.task"
    local server = assert(http.listen(world.address .. ":0", routes, options))
    connections = function()
      return server.listener:connections()
    end
    return "http://" .. server:address(), server
  end

  it("posts without a client, and decodes JSON", function()
    local url, server = serve { ["POST /"] = function(request) return request:body(), 201 end }
    world:await(function()
      assert.same({ a = { 1 } }, http.post(url, { a = { 1 } }):decode_json())
      assert.is_false(http.post(url, "false"):decode_json())
      assert.is_nil(http.post(url, "false").json) -- programs keep the decoded body there
      local value, err, code = http.post(url, nil, { form = { a = 1 } }):decode_json()
      assert.same({ nil, "EPROTO" }, { value, code })
      assert.matches("^the body of the 201 response is not valid JSON", err)
      local streamed <close> = http.post(url, "1", { stream = true })
      assert.error_matches(function() streamed:decode_json() end, "is streamed")
    end)
    server:close()
  end)

  it("asks, sends, and reads what comes", function()
    local url, server = serve {
      ["GET /hello"] = function(request) return "hello " .. request.query.name end,
      ["POST /echo"] = function(request) return request:json(), 201 end,
      ["POST /pieces"] = function(request) return request:body() end,
    }
    world:await(function()
      local client <close> = http.client(url)
      assert.equal("hello you", client:get("/hello?name=you").body)
      local response = client:post("/echo", { 1, 2 })
      assert.same({ 201, "[1,2]" }, { response.status, response.body })
      assert.equal("application/json", response.headers["content-type"])
      assert.equal("one, two", client:post("/pieces", function(write)
        write "one, "
        write "two"
      end).body)
      assert.equal(404, client:get("/none").status)
      assert.equal(1, connections())
      server:close()
    end)
  end)

  it("leaves a long body to who reads it", function()
    local url, server = serve {
      ["GET /"] = function()
        return function(write)
          for _ = 1, 100 do
            write(("x"):rep(10000))
          end
        end
      end,
    }
    world:await(function()
      local response <close> = assert(http.get(url, { stream = true }))
      local size = 0
      for piece in response:chunks() do
        size = size + #piece
      end
      assert.equal(1000000, size)
      server:close()
    end)
  end)

  it("gives up when its time is over, and says what it could not reach", function()
    local url, server = serve { ["GET /"] = function() task.sleep(0.2) end }
    world:await(function()
      assert.same({ nil, "timed out", "ETIMEDOUT" }, { http.get(url, { timeout = 0.05 }) })
      server:close()
      local response, err, code = http.get(url)
      assert.is_nil(response)
      assert.equal("ECONNREFUSED", code)
      assert.is_truthy(err:find(url:sub(8), 1, true))
      repeat
        task.sleep(0.05)
      until connections() == 0
    end)
  end)

  it("asks again where the server has closed a connection that was kept", function()
    local url, server = serve({ ["GET /"] = function() return "here" end }, { idle_timeout = 0.05 })
    world:await(function()
      local client <close> = http.client(url)
      for _ = 1, 3 do
        assert.equal("here", client:get("/").body)
        repeat
          task.sleep(0.01)
        until connections() == 0
      end
      server:close()
    end)
  end)

  it("follows redirections only where it is told to", function()
    local url, server = serve {
      ["GET /old"] = function() return nil, 302, { Location = "/new" } end,
      ["GET /new"] = function() return "moved" end,
      ["GET /loop"] = function() return nil, 302, { Location = "/loop" } end,
    }
    world:await(function()
      assert.equal(302, http.get(url .. "/old").status)
      assert.equal("moved", http.get(url .. "/old", { redirects = 1 }).body)
      assert.equal(302, http.get(url .. "/loop", { redirects = 3 }).status)
      server:close()
    end)
  end)

  it("takes a callback, outside of tasks", function()
    local url, server = serve { ["GET /"] = function() return "called" end }
    local got
    http.get(url, { callback = function(response) got = response.body end })
    assert.equal("called", world:till(function() return got end))
    server:close()
  end)

  it("reads no more than it wants", function()
    local url, server = serve { ["GET /"] = function() return ("x"):rep(1001) end }
    world:await(function()
      local client <close> = http.client(url, { max_body = 1000 })
      local response, err, code = client:get "/"
      assert.same({ nil, "EMSGSIZE" }, { response, code })
      assert.is_truthy(err:find "max_body")
      server:close()
    end)
  end)
end)

describe("an HTTP client", function()
  it("asks a server that encrypts, where it trusts its certificate", function()
    local http, path = require "lunode.http", certificate.make "http"
    local server <close> = assert(http.listen("127.0.0.1:0", { ["GET /"] = function() return "secret" end }, {
      tls = { cert = path },
    }))
    local url = "https://" .. server:address()
    assert.equal("secret", http.get(url, { tls = { ca = path } }).body)
    assert.is_nil((http.get(url)))
    local code, out = process.run { "curl", "-s", "--cacert", path, url }
    assert.same({ 0, "secret" }, { code, out })
  end)

  it("sends and streams bodies of more than 64 MiB", function()
    local http, large = require "lunode.http", ("x"):rep(1 << 20):rep(70)
    local function size_of(message)
      local size = 0
      for piece in message:chunks() do
        size = size + #piece
      end
      return size
    end
    local server <close> = assert(http.listen("127.0.0.1:0", {
      ["PUT /"] = function(request) return size_of(request) == #large and large or nil end,
    }, { max_body = #large }))
    assert.equal(#large, size_of(http.request("PUT", "http://" .. server:address(), { body = large, stream = true })))
  end)

  it("reads a response that arrives while it is still sending", function()
    local http, body = require "lunode.http", ("x"):rep(1 << 20):rep(24) -- more than the kernel buffers
    local server <close> = assert(http.listen("127.0.0.1:0", {
      ["PUT /echo"] = function(request)
        return function(write)
          for piece in request:chunks() do
            write(piece)
          end
        end
      end,
    }, { max_body = #body }))
    assert.is_true(assert(http.request("PUT", "http://" .. server:address() .. "/echo", { body = body })).body == body)
    assert.equal(404, assert(http.request("PUT", "http://" .. server:address(), { body = body })).status)
  end)

  it("says what a URL is", function()
    local http = require "lunode.http"
    misuse('"http[s]://HOST[:PORT][/PATH]"', function() http.get "127.0.0.1" end)
  end)
end)

sim_it("an HTTP client has its answer in the end, whatever fails", { seeds = 20 }, function(world)
  world:node("server", function()
    require("lunode.http").listen("0.0.0.0:80", { ["PUT /:n"] = function(request) return request.params.n end })
  end)
  local answers = 0
  world:node("client", function()
    local http, task = require "lunode.http", require "lunode.task"
    task.spawn(function()
      local client = http.client("http://server", { timeout = 2 })
      while answers < 20 do
        local response = client:request("PUT", "/" .. answers)
        if response then
          assert(response.body == tostring(answers), "the answer to another request")
          answers = answers + 1
        end
        task.sleep(0.2)
      end
      client:close()
    end)
  end)
  world:swarm { duration = 10 }
  assert(world:run_until(function() return answers == 20 end, 120))
end)
