-- How the TLS options of a script and of the operator combine. spec/guarantees/certificates_spec.lua has real clients.
local certificate = require "spec.support.certificate"
local data = require "spec.support.data"
local http = require "lunode.http"
local node_tls = require "lunode.net.tls"
local tmp = require "lunode.test.tmp"

it("checks client certificates as strictly as the stricter of the script and the operator", function()
  local levels = { false, "optional", true }
  for i, operator in ipairs(levels) do
    for j, script in ipairs(levels) do
      local options = node_tls.combine({ ca = "operator", verify = operator }, { ca = "script", verify = script })
      assert.same({ levels[math.max(i, j)], script and "script" or "operator" }, { options.verify, options.ca })
    end
  end
end)

describe("an issuing CA as `ca`", function()
  local dir = tmp.dir()

  local function issue(name, issuer, extension)
    tmp.write(dir .. "/extension", extension)
    data.sh("cd %s && openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj %s -keyout key | "
      .. "openssl x509 -req -CA %s -set_serial 1 -days 2 -extfile extension -out certificate",
      dir, "/CN=" .. name, issuer)
    return tmp.write(("%s/%s.pem"):format(dir, name), tmp.read(dir .. "/certificate") .. tmp.read(dir .. "/key"))
  end

  it("admits the servers and the clients that it has issued, and not those of its sibling", function()
    local root = certificate.make "root"
    local team = issue("team", root, "basicConstraints=critical,CA:TRUE")
    local sibling = issue("sibling", root, "basicConstraints=critical,CA:TRUE")
    local own = issue("own", team, "subjectAltName=IP:127.0.0.1")
    local other = issue("other", sibling, "subjectAltName=IP:127.0.0.1")
    local function is_served(server_cert, client_cert)
      local server <close> = assert(http.listen("127.0.0.1:0", { ["GET /"] = function() return "served" end },
        { tls = { cert = server_cert, ca = team, verify = true } }))
      return http.get("https://" .. server:address(), { tls = { cert = client_cert, ca = team } }) ~= nil
    end
    assert.same({ true, false, false }, { is_served(own, own), is_served(other, own), is_served(own, other) })
  end)
end)
