-- How the TLS options of a script and of the operator combine. spec/guarantees/certificates_spec.lua has real clients.
local node_tls = require "lunode.net.tls"

it("checks client certificates as strictly as the stricter of the script and the operator", function()
  local levels = { false, "optional", true }
  for i, operator in ipairs(levels) do
    for j, script in ipairs(levels) do
      local options = node_tls.combine({ ca = "operator", verify = operator }, { ca = "script", verify = script })
      assert.same({ levels[math.max(i, j)], script and "script" or "operator" }, { options.verify, options.ca })
    end
  end
end)
