-- The code of docs/guide/libraries.md. Debian has neither pgmoon nor lua-resty-mysql, so those recipes only compile.

local fs = require "lunode.util.fs"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local ports = require "lunode.test.ports"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

describe("the page on database clients", function()
  local dir, web_port, scripts

  setup(function()
    dir, web_port, scripts = tmp.dir(), ports.free(), {}
    local text = assert(tmp.read "docs/guide/libraries.md"):gsub("7080", web_port):gsub("6379", lunode.kv().port)
    for _, block in ipairs(page.blocks((text:gsub("/var/lib/shop/", "")))) do
      assert(load(block.code, "=line " .. block.line))
      local name = block.code:match "^%-%- ([%w_]+%.lua)\n"
      tmp.write(dir .. "/" .. (name or block.line .. ".lua"), block.code)
      scripts[#scripts + 1] = not name and block or nil
    end
    assert(fs.make_directories(dir .. "/resty"))
    tmp.write(dir .. "/resty/redis.lua", assert(tmp.read "/usr/share/lua/5.1/nginx/redis.lua"))
  end)

  it("has a service that uses Redis, and that a strict deploy accepts", function()
    local node = lunode.start { "run", "shop.lua", "--listen", "127.0.0.1:0", cwd = dir }
    local function visit()
      local response = http.get(("http://127.0.0.1:%d/home"):format(web_port), { timeout = 30 })
      return response and response.body
    end
    assert.equal('{"visits":1}', wait.till(function() return assert(node:is_alive(), node:stderr()) and visit() end))
    local code, out, err = lunode.run { "deploy", "--strict", "shop.lua", "data", cwd = dir }
    assert.equal(0, code, out .. err)
    assert.equal('{"visits":2}', visit())
  end)

  it("has a pool for SQLite", function()
    tmp.write(dir .. "/main.lua", [[local sqlite = require "sqlite"
      local function query(...) return sqlite:call("query", { ... }) end
      require("lunode.task").spawn(function()
        assert(query "CREATE TABLE users (name)")
        local result = query "INSERT INTO users VALUES ('1'), ('bob')"
        print(result.changes, result.id, query("SELECT * FROM users")[2].name, (query "SELECT json(name) FROM users"))
        assert(not query "BEGIN")
        assert(not query("DELETE FROM users", "no statement"))
        assert(query("INSERT INTO users VALUES ('cy')", "SELECT count(*) n FROM users")[1].n == 3)
        sqlite:close()
      end)]])
    local code, out = lunode.run { "run", "main.lua", cwd = dir }
    assert.same({ 0, "2\t2\tbob\tnil\n" }, { code, out })
  end)

  it("has scripts that print what it says", function()
    assert.is_true(#scripts > 0)
    for _, block in ipairs(scripts) do
      assert.same({ 0, page.expected(block), "" }, { lunode.run { "run", block.line .. ".lua", cwd = dir } })
    end
  end)
end)
