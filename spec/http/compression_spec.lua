-- A server with `compress` beside one without it, on generated requests; and compressed streams.

local compress = require "lunode.compress"
local prng = require "spec.support.prng"

local COUNT = os.getenv "LUNODE_FULL" == "1" and 10000 or 600

-- Documents with versions, as a handler that knows nothing of compression serves them.
local function documents(etag_format, matches, extra)
  local versions = {}
  return function(request)
    local size, given = math.tointeger(request.params.size), request.headers
    local version = versions[size] or 1
    local etag, text = etag_format:format(version), (version .. " "):rep(size):sub(1, size)
    local headers = { ETag = etag, ["Content-Type"] = "text/csv", ["Accept-Ranges"] = extra }
    if given["if-match"] and not matches(given["if-match"], etag) then
      return "changed", 412
    elseif given["if-none-match"] and matches(given["if-none-match"], etag) then
      return nil, request.method == "PUT" and 412 or 304, headers
    elseif request.method == "PUT" then
      versions[size] = version + 1
      return nil, 204
    elseif given.range and (given["if-range"] or etag) == etag then
      headers["Content-Range"] = ("bytes 2-%d/%d"):format(size - 1, size)
      return text:sub(3), 206, headers
    end
    return request.query.stream and function(write) assert(write(text) and write "" and write "end") end or text, 200,
      headers
  end
end

local function is_listed(header, etag)
  return header == "*" or (", " .. header .. ","):find(", " .. etag .. ",", 1, true)
end

local function routes()
  local equal, weak = documents('"W/%d"', rawequal), documents('W/"%d"', rawequal)
  return {
    ["GET /equal/:size"] = equal, ["PUT /equal/:size"] = equal, ["GET /weak/:size"] = weak, ["PUT /weak/:size"] = weak,
    ["ANY /list/:size"] = documents('"%d"', is_listed), ["ANY /ranges/:size"] = documents('"%d"', is_listed, "bytes"),
    ["ANY /never/:size"] = documents('"%d"', function() end),
  }
end

describe_both("compression", function(world)
  local http, task
  local GZIP = { ["Accept-Encoding"] = "gzip" }

  before_each(function()
    http, task = world:require "lunode.http", world:require "lunode.task"
  end)

  local function with_server(served, is_compressed, fn)
    world:await(function()
      local server <close> = assert(http.listen("127.0.0.1:0", served, { compress = is_compressed }))
      local client <close> = http.client("http://" .. server:address())
      fn(client, server:address())
    end)
  end

  local function outcomes(is_compressed)
    local chance, etags, list, seen = prng.new(1), {}, {}, {}
    with_server(routes(), is_compressed, function(client)
      for i = 1, COUNT do
        local path = chance:pick { "/equal/", "/weak/", "/list/", "/ranges/", "/never/" } .. chance:pick { 1023, 2000 }
        local method, etag = chance:pick { "GET", "GET", "GET", "HEAD", "PUT" }, etags[path] or '"0"'
        local headers = { ["Accept-Encoding"] = chance:pick { "gzip", "gzip", "identity" } }
        headers.Range = chance:odds(0.4) and "bytes=2-" or nil
        for _, name in ipairs { "If-Match", "If-None-Match", "If-Range" } do
          headers[name] = chance:odds(0.3) and chance:pick { etag, etag, '"0", ' .. etag, "*" } or nil
        end
        local response = assert(client:request(method, path .. chance:pick { "", "?stream=1" }, { headers = headers }))
        local is_packed = response.headers["content-encoding"] and method ~= "HEAD"
        assert.is_falsy(is_packed and (path:find "ranges" or not response.headers.etag:find '^W/"'))
        etags[path] = response.headers.etag or etag
        seen[is_packed and "gzip" or response.status] = true
        list[i] = { method, path, response.status, is_packed and compress.gunzip(response.body) or response.body }
        if response.status == 200 and (headers["If-None-Match"] or ""):find(etags[path]:match '".*', 1, true) then
          list[i] = { method, path, 304, "" } -- the client has this body already, and the server may notice that
        end
      end
    end)
    assert.is_true(seen[204] and seen[206] and seen[304] and seen[412] and (seen.gzip or not is_compressed))
    return list
  end

  it("changes no outcome", function()
    local expected = outcomes(false)
    for i, outcome in ipairs(outcomes(true)) do
      assert.same(expected[i], outcome, i)
    end
  end)

  it("honours a handler's own weak ETag in the first conditional GET", function()
    for etag, status in pairs { ['W/"1"'] = 304, ['W/"2"'] = 200 } do
      with_server(routes(), true, function(client)
        assert.equal(status, client:get("/weak/2000", { headers = { ["If-None-Match"] = etag } }).status)
      end)
    end
  end)

  it("leaves a handler's own weak ETag in If-Match, in a new process and beside strong ETags", function()
    local weak, strong = documents('W/"%d"', rawequal), documents('"%d"', rawequal)
    local function mixed(request)
      return (request.params.size == "2000" and weak or strong)(request)
    end
    for _, earlier in ipairs { {}, { "/2000", "/3000" } } do
      with_server({ ["ANY /:size"] = mixed }, true, function(client)
        for _, path in ipairs(earlier) do
          assert(client:get(path))
        end
        assert.equal(200, client:get("/2000", { headers = { ["If-Match"] = 'W/"1"' } }).status)
      end)
    end
  end)

  it("honours a weakened ETag in the first conditional GET", function()
    with_server(routes(), true, function(client)
      assert.equal(304, client:get("/list/2000", { headers = { ["If-None-Match"] = 'W/"1"' } }).status)
    end)
  end)

  local function streaming(produce)
    return { ["GET /"] = function() return produce, 200, { ["Content-Type"] = "text/csv" } end }
  end

  it("packs rows as well as a whole body, also for HTTP/1.0", function()
    with_server(streaming(function(write)
      for i = 1, 1000 do
        write "a,row\n"
        if i % 500 == 0 then task.sleep(0.01) end
      end
    end), true, function(client, address)
      local stream <close> = assert(task.connect("127.0.0.1", tonumber(address:match "%d+$")))
      stream:write "GET / HTTP/1.0\r\nAccept-Encoding: gzip\r\n\r\n"
      local raw = ""
      for piece in function() return stream:read() end do
        raw = raw .. piece
      end
      for _, body in ipairs { client:get("/", { headers = GZIP }).body, raw:match "\r\n\r\n(.*)" } do
        assert.equal(("a,row\n"):rep(1000), compress.gunzip(body))
        assert.is_true(#body < 200)
      end
    end)
  end)

  it("flushes at each wait, and in order after a write that has waited for the client", function()
    local chance, words = prng.new(1), {}
    for i = 1, 20000 do
      words[i] = ("I4"):pack(chance:int(0, 0xffffffff))
    end
    local noise, received = table.concat(words):rep(40), task.channel(1)
    with_server(streaming(function(write)
      for _, text in ipairs { "b", noise, "c" } do
        write "a"
        write(text)
        received:receive()
      end
    end), true, function(client)
      local response <close> = client:get("/", { stream = true })
      for _, text in ipairs { "b", noise, "c" } do
        local read = ""
        while #read <= #text do
          read = read .. assert(response:read())
        end
        assert.is_true(read == "a" .. text)
        received:send(true)
      end
      assert.same({}, { response:read() })
    end)
  end)
end)
