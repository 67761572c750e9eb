-- lunode.openresty against nginx and its Lua module: both run the cases of cases.lua, and must note the same values.

local cases = require "spec.openresty.cases"
local certificate = require "spec.support.certificate"
local cleanup = require "lunode.test.cleanup"
local crypto = require "lunode.crypto"
local environments = require "lunode.openresty.environment"
local http = require "lunode.http"
local nginx = require "spec.support.nginx"
local ports = require "lunode.test.ports"
local task = require "lunode.task"
local tcp_server = require "lunode.tcp_server"
local tmp = require "lunode.test.tmp"
local udp = require "lunode.udp"

local HANDLER = [[
local server = ngx.req.get_uri_args()
ngx.print(dofile("spec/openresty/cases.lua").transcript(tonumber(server.index), server))]]

local function start_server(pem)
  local conns = {}
  local ACTIONS = {
    close = function(conn) conn:close() end,
    reset = function(conn) conn:reset() end,
    stall = function(conn) conn:pause() end,
    leave = function() end,
    ["write to"] = function(conn) conn:write "unasked" end,
  }
  local options = { decoder = "line", on_connect = function(conn) table.insert(conns, conn) end }
  function options.on_message(conn, line)
    local action = line:match "^(.*) others$"
    if action then
      for _, other in ipairs(conns) do
        if other ~= conn then ACTIONS[action](other) end
      end
      require("lunode.loop").defer(function() conn:write "done\n" end)
    elseif ACTIONS[line] then
      ACTIONS[line](conn)
    else
      conn:write(crypto.from_hex(line))
    end
  end
  local unix = "unix:" .. tmp.dir() .. "/socket"
  local plain, nearby = assert(tcp_server.listen("127.0.0.1", 0, options)), assert(tcp_server.listen(unix, 0, options))
  options.tls = { cert = pem }
  local secure = assert(tcp_server.listen("127.0.0.1", 0, options))
  local echo = assert(udp.bind("127.0.0.1", 0, { on_message = function(socket, ...) socket:send(...) end }))
  cleanup.add(function()
    for _, conn in ipairs(conns) do conn:abort() end
    for _, listener in ipairs { plain, nearby, secure, echo } do listener:close() end
  end)
  return {
    port = select(2, plain:sock()), tls_port = select(2, secure:sock()), udp_port = select(2, echo:sock()), unix = unix,
    refusing_port = ports.free(),
  }
end

describe("as in nginx, a program", function()
  local url, pem

  setup(function()
    pem, url = certificate.make "server", nginx.start(HANDLER)
  end)

  for index, case in ipairs(cases) do
    it(case.name, function()
      local server = start_server(pem)
      server.index = index
      local expected = assert(http.get(url .. "?" .. http.encode_query(server), { timeout = 60 })).body
      assert.matches("\ndone$", expected)

      local environment = environments.new()
      finally(function() environment.pools:close() end)
      local globals = setmetatable({}, { __index = _G })
      local preload = {}
      environments.install(environment, preload, { globals })
      function globals.require(name) return preload[name]() end
      local own = assert(loadfile("spec/openresty/cases.lua", "t", globals))()
      assert.equal(expected, task.spawn(own.transcript, index, start_server(pem)):join())
    end)
  end
end)
