-- Compressed bodies at --http-listen.

local compress = require "lunode.compress"
local kit = require "spec.service.kit"
local tier = require "spec.support.tier"

local sim_it = tier.directed(sim_it)

describe("--http-listen", function()
  sim_it("takes gzip, but decompresses nothing for a client without the password", { seeds = 1 }, function(world)
    local cluster = kit.start(world, kit.script "read = { echo = function(_, value) return value end }",
      { members = 1, requirepass = "secret" })
    local function post(body, password)
      return cluster:run(function()
        local response = require("lunode.http").request("POST", "http://n1/echo", {
          body = body, headers = { ["Content-Encoding"] = "gzip", Authorization = password and "Bearer " .. password },
        })
        return response.status .. " " .. response.body
      end)
    end
    cluster:roles()
    assert.equal("200 7", post(compress.gzip "[7]", "secret"))
    assert.matches('^400 .*"EINVAL".*truncated', post("\x1f\x8b", "secret"))
    assert.matches("^401 ", post "\x1f\x8b")
  end)
end)
