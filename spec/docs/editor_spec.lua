-- What lua-language-server tells a user who has configured it as docs/guide/scripts.md says.

local json = require "lunode.json"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local LUALS = "build/luals/bin/lua-language-server"

local SOURCE = [[
local tcp_client, tcp_server, udp = require "lunode.tcp_client", require "lunode.tcp_server", require "lunode.udp"

tcp_server.listen("::", 1, { on_read = function(conn, data) conn:write(data) end, low = 1, backlog = 2 })
tcp_server.listen("::", 1, { on_raed = function() end }) -- wrong
tcp_client.connect("a", 1, { on_writeable = function() end }) -- wrong
udp.bind("::", 1, { on_mesage = function() end }) -- wrong

describe("a node", function()
  sim_it("runs", function(world)
    world:fault { kind = "udp", nodes = { "a" }, loss = 0.5 }
    world:fault { kind = "udp", loss = "half" } -- wrong
    world:rnu(1) -- wrong
  end)
  sim_it("runs", { seeds = 3 }, function(world)
    world:explore { duration = 1 }
    world:run "long" -- wrong
  end)
end)
]]

describe("lua-language-server", function()
  it("knows sim_it and its world, and flags misspelled callbacks", function()
    if not tmp.read(LUALS) then
      return pending "lua-language-server is not in build/luals (./dev test --all installs it with micromamba)"
    end
    local dir, root = tmp.dir(), select(2, process.run { "pwd" }):match "[^\n]+"
    tmp.write(dir .. "/x_spec.lua", SOURCE)
    tmp.write(dir .. "/.luarc.json", json.encode {
      ["runtime.version"] = "Lua 5.4",
      ["workspace.library"] = {
        lunode.bin:gsub("/bin/[^/]*$", "/types"), root .. "/bindings", root .. "/scripts", "${3rd}/busted/library",
      },
    })
    local logs = tmp.dir()
    local _, out = process.run {
      root .. "/" .. LUALS, "--check=.", "--checklevel=Warning", "--logpath=" .. logs, "--metapath=" .. logs,
      cwd = dir, env = { NO_COLOR = "1" }, seconds = 600,
    }
    local flagged, wrong, number = {}, {}, 0
    for line in out:gmatch "x_spec%.lua:(%d+):" do
      flagged[tonumber(line)] = true
    end
    for line in SOURCE:gmatch "(.-)\n" do
      number = number + 1
      wrong[number] = line:find "%-%- wrong$" and true or nil
    end
    assert.same(wrong, flagged, out)
  end)
end)
