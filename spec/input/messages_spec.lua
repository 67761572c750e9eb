-- The errors of common first mistakes name the script's line, the cause and the remedy.

local http = require "lunode.http"
local kit = require "spec.service.kit"
local lunode = require "spec.support.lunode"
local test = require "lunode.test"
local tmp = require "lunode.test.tmp"

for source, message in pairs {
  ['require "lunode"'] = "module 'lunode' not found: require one of its modules",
  [('require("lunode.http").get "http://127.0.0.1:%d/"'):format(test.port())] =
    "an HTTP request without `callback` outside of a task",
  ['require("lunode.tcp_server").listen("127.0.0.1:0", {})'] = "bad argument.*the host and the port as two arguments",
  ['local s = require("lunode.service").define { name = "s", read = { k = print }, tables = { t = { x = 1 } } }'] =
    "service.define: tables.t: unknown option 'x'",
} do
  it("a script gets the error: " .. message, function()
    local dir = tmp.dir()
    tmp.write(dir .. "/user.lua", source)
    assert.matches("user.lua:1: " .. message, (select(3, lunode.run { "run", "user.lua", cwd = dir })))
  end)
end

it("the error for # in a config file says how to write a comment", function()
  local path = tmp.write(tmp.dir() .. "/config.lua", 'data = "d"\n# note')
  assert.matches(":2: .*a comment starts with %-%-", (select(2, require("lunode.options.config").load(path))))
end)

it("a service explains wrong calls, and generates no id that an imported record has", function()
  local address, dir = "127.0.0.1:" .. test.port(), tmp.dir() .. "/data"
  lunode.start { "run", kit.script [[tables = { t = { fields = { cents = "integer?" } } },
    arguments = { put = { "number" } }, write = {
      put = function(ctx, price) return ctx.tables.t:insert { cents = price * 100 } end,
      import = function(ctx)
        local last = tonumber(ctx:id(), 16)
        for i = 1, 100 do ctx.tables.t:insert { id = ("%016x"):format(last + i) } end
        return ctx.tables.t:insert({}).id > ("%016x"):format(last + 100)
      end }]], "--data", dir, "--listen", "127.0.0.1:0", "--http-listen", address }
  local client <close> = http.client("http://" .. address, { timeout = 60 })
  test.till(function() return (client:post("/put", "[1]") or {}).status == 200 end, 60)
  assert.matches("got 1998.9999999999998", client:post("/put", "[19.99]").body)
  assert.matches("use POST /put with the arguments as a JSON array", client:post("/put/5", "").body)
  assert.matches("use POST /put with the arguments as a JSON array", client:get("/put/5").body)
  assert.matches("server's own", client:post("/put", "[1]", { headers = { Origin = "http://" .. address } }).body)
  assert.equal("true", client:post("/import", "[]").body)
  assert.matches("put%(price%)", (select(2, lunode.run { "attach", dir, "-e", "help(s)" })))
end)
