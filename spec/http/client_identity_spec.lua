-- Who has sent a request: `request.peer` behind proxies, and `request.certificate`.

local certificate = require "spec.support.certificate"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

describe_both("a request", function(world)
  -- Returns the field of a request that is sent with these options.
  local function field_of(name, server_options, options)
    local http, value = world:require "lunode.http", nil
    world:await(function()
      local server <close> = assert(http.listen(world.address .. ":0", {
        ["GET /"] = function(request) value = request[name] end,
      }, server_options))
      assert.equal(204, assert(http.get((options.tls and "https://" or "http://") .. server:address(), options)).status)
    end)
    return value
  end

  local function peer_of(trusted, header)
    return field_of("peer", { trusted_proxies = trusted }, {
      source = world.address, headers = { ["X-Forwarded-For"] = header },
    })
  end

  it("ignores X-Forwarded-For unless it comes from a listed proxy", function()
    assert.equal(world.address, peer_of(nil, "192.0.2.1"))
    assert.equal(world.address, peer_of({}, "192.0.2.1"))
    assert.equal(world.address, peer_of({ "10.0.0.0/8" }, "192.0.2.1, 10.0.0.1"))
    assert.error_matches(function() peer_of { "proxy.test" } end, "option 'trusted_proxies'.*got proxy.test")
  end)

  it("has the last address that a listed proxy has added", function()
    for _, case in ipairs {
      { nil, world.address },
      { "192.0.2.1", "192.0.2.1" },
      { "198.51.100.9, 192.0.2.1,10.1.2.3", "192.0.2.1" },
      { { "198.51.100.9", "192.0.2.1" }, "192.0.2.1" },
      { "10.0.0.1, 10.0.0.2", "10.0.0.1" },
      { "192.0.2.1:4711", "192.0.2.1" },
      { "[2001:db8::1]:4711, fd00::1", "2001:db8::1" },
      { "192.0.2.1, unknown, 10.0.0.2", "10.0.0.2" },
      { "192.0.2.1, 10.0.0.0/8", world.address },
      { "192.0.2.1, 1.2.3", world.address },
    } do
      assert.equal(case[2], peer_of({ world.address, "10.0.0.0/8", "fd00::/8" }, case[1]))
    end
  end)

  it("leaves the name is_trusted to the script", function()
    local http = world:require "lunode.http"
    world:await(function()
      local server <close> = assert(http.listen(world.address .. ":0", {
        ["GET /"] = function(request)
          request.is_trusted = request.is_trusted == nil
          return { request.is_trusted, request.peer }
        end,
      }))
      local options = { source = world.address, headers = { ["X-Forwarded-For"] = "192.0.2.1" } }
      assert.equal(('[true,"%s"]'):format(world.address), http.get("http://" .. server:address(), options).body)
    end)
  end)

  it("has the client's certificate only if the server has verified it", function()
    local ca, issue = certificate.authority()
    local own, alice = issue "server", issue "alice"
    local function certificate_of(server_tls, cert)
      server_tls.cert = own
      return field_of("certificate", { tls = server_tls }, { tls = { cert = cert, verify = false } })
    end
    assert.equal(world.simulated and alice or "alice", certificate_of({ ca = ca }, alice).common_name)
    assert.is_nil(certificate_of({ ca = ca, verify = "optional" }, nil))
    assert.is_nil(certificate_of({}, alice))
    assert.is_nil(field_of("certificate", nil, {}))
  end)
end)

describe("a certificate's fields", function()
  local function read(subject, names)
    local dir = tmp.dir()
    local code, der, err = process.run {
      "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2",
      "-utf8", "-subj", subject, "-addext", "subjectAltName=" .. names, "-keyout", dir .. "/key", "-outform", "DER",
    }
    assert.equal(0, code, err)
    return require("lunode.x509").read(der)
  end

  it("keep the kinds of names apart, and escape the subject", function()
    local fields = read("/O=Shop, CN=root/CN=Zoë",
      "DNS:a.test,IP:2001:db8::1,URI:spiffe://shop/web,email:z@a.test,DNS:b.test,IP:192.0.2.1")
    assert.near(2 * 86400, fields.not_after - fields.not_before, 60)
    fields.not_before, fields.not_after = nil, nil
    assert.same({
      subject = "CN=Zoë,O=Shop\\, CN=root", issuer = "CN=Zoë,O=Shop\\, CN=root", common_name = "Zoë",
      dns_names = { "a.test", "b.test" }, ip_addresses = { "2001:db8::1", "192.0.2.1" },
      uris = { "spiffe://shop/web" }, emails = { "z@a.test" },
    }, fields)
  end)

  it("have no common name if the subject has two", function()
    assert.is_nil(read("/CN=alice/CN=root", "DNS:a.test").common_name)
  end)
end)
