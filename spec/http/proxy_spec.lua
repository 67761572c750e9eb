-- The choice of a forward proxy, and its timeouts, in the simulator. tinyproxy_spec.lua has a real proxy.

local sim = require "lunode.sim"

-- Returns what `http.get` does in a node with these environment variables.
local function get(url, options, env, prepare)
  local world, results = sim.new(), nil
  world:node("proxy", prepare or function() end)
  world:node("client", function(finish)
    require("lunode.task").spawn(function() finish(pcall(require("lunode.http").get, url, options)) end)
  end, { function(...) results = table.pack(...) end }, { env = env or {} })
  assert(world:run_until(function() return results end, 60))
  return table.unpack(results, 1, results.n)
end

local function proxy_port(url, env, option)
  return tonumber(select(3, get(url, { proxy = option }, env)):match "through the proxy proxy:(%d+)")
end

describe("the option proxy", function()
  it("reads the environment only if it says so, by the URL's scheme", function()
    local env = { http_proxy = "proxy:1", https_proxy = "http://u:p@proxy:2/", HTTPS_PROXY = "proxy:3" }
    assert.is_nil(proxy_port("https://a.test", env))
    assert.is_nil(proxy_port("https://a.test", env, false))
    assert.equal(1, proxy_port("http://a.test", env, "environment"))
    assert.equal(2, proxy_port("https://a.test", env, "environment"))
    assert.equal(3, proxy_port("https://a.test", { https_proxy = "", HTTPS_PROXY = "proxy:3" }, "environment"))
    assert.is_nil(proxy_port("http://a.test", { HTTP_PROXY = "proxy:1", https_proxy = "proxy:2" }, "environment"))
    assert.equal(4, proxy_port("https://a.test", { no_proxy = "*" }, "http://proxy:4"))
  end)

  it("works with a callback", function()
    local world, err = sim.new(), nil
    world:node("proxy", function() end)
    world:node("client", function(callback)
      require("lunode.http").get("https://a.test", { proxy = "http://proxy:1", callback = callback })
    end, { function(_, message) err = message end })
    world:run(1)
    assert.matches("through the proxy proxy:1", err)
  end)

  it("goes directly to the servers in no_proxy", function()
    for _, case in ipairs {
      { "*", "a.test", true }, { "b.test, A.test", "a.TEST", true }, { "a.test", "x.a.test", true },
      { ".a.test", "a.test.", true }, { "*.a.test", "x.a.test", true }, { "a.test", "xa.test", false },
      { "a.test:443", "a.test", true }, { "a.test:80", "a.test", false }, { "10.0.0.0/8", "10.1.2.3", true },
      { "10.0.0.0/8", "11.1.2.3", false }, { "10.0.0.0/8", "a.test", false }, { "fd00::1", "[FD00:0::1]", true },
      { "[fd00::1]:8443", "[fd00::1]:8443", true },
    } do
      local port = proxy_port("https://" .. case[2], { https_proxy = "proxy:1", NO_PROXY = case[1] }, "environment")
      assert.equal(case[3], port == nil, case[1] .. " for " .. case[2])
    end
  end)

  it("refuses an invalid URL without quoting it", function()
    for _, url in ipairs { "https://u:s3cret@proxy:1", "socks5://u:s3cret@proxy:1", "http://u:s3cret", "u:s3cret@" } do
      for source, option in pairs { ["option 'proxy'"] = url, ["variable https_proxy"] = "environment" } do
        local ok, err = get("https://a.test", { proxy = option }, { https_proxy = url })
        assert.is_false(ok)
        assert.matches(source .. " must be", err)
        assert.not_matches("s3cret", err)
      end
    end
  end)

  it("does not take a misspelled word for a host", function()
    for _, option in ipairs { "env", true } do
      assert.matches('must be .*, "environment" or false', (select(2, get("https://a.test", { proxy = option }))))
    end
  end)

  it("gives up on a proxy that is silent, leaves, or speaks another protocol", function()
    for answer, code in pairs { [""] = "ETIMEDOUT", ["HTTP/1.1 2"] = "EOF", ["-ERR what\r\n\r\n"] = "EPROTO" } do
      local _, _, err, actual = get("https://a.test", { proxy = "http://proxy:3128" }, nil, function()
        require("lunode.task").listen("0.0.0.0", 3128, nil, function(stream)
          stream:read_until "\r\n\r\n"
          stream:write(answer)
          return answer == "" and stream:read()
        end)
      end)
      assert.equal(code, actual, err)
      assert.matches("^cannot connect to a.test:443: through the proxy proxy:3128: ", err)
    end
  end)
end)
