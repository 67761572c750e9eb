-- A running binary reads lunode's modules from itself, whatever is installed at their paths meanwhile.

local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"

local function sh(script, ...)
  local code, out, err = process.run { "sh", "-ec", script, "sh", ... }
  assert.equal(0, code, out .. err)
end

-- Returns a prefix that has no Lua modules, the path of its binary, and the directory for modules.
local function install()
  local prefix = tmp.dir()
  sh('mkdir -p "$1/bin" "$1/share/lua/5.4" && cp "$2" "$1/bin/lunode" && ln -s "${2%/*}/../lib" "$1"',
    prefix, lunode.bin)
  return prefix, prefix .. "/bin/lunode", prefix .. "/share/lua/5.4"
end

-- Installs a version whose binary and modules all fail. It also has an x.lua for each folder x, which would be found
-- before x/init.lua.
local INSTALL_ANOTHER = [[
  printf '#!/bin/sh\nexit 9\n' >"$1/bin/new" && chmod 755 "$1/bin/new" && mv "$1/bin/new" "$1/bin/lunode"
  to=$1/share/lua/5.4/lunode
  cd "$2/scripts/lunode"
  find . -type d -printf "$to/%P\n" | xargs -d '\n' mkdir -p
  for file in $(find . -type f && find . -mindepth 1 -type d -printf '%p.lua\n'); do
    echo 'error "another version"' >"$to/$file"
  done
]]

local function source_tree()
  return (select(2, process.run { "pwd" }):gsub("\n$", ""))
end

describe("an installed binary", function()
  it("serves, backs up and stops a node after another version was installed over it", function()
    local prefix, bin = install()
    local port, page_port, data = ports.free(), ports.free(), tmp.dir() .. "/data"
    local node = lunode.start {
      bin = bin, "kv", "--listen", "127.0.0.1:" .. port, "--http", "127.0.0.1:" .. page_port, "--data", data,
    }
    redis.wait_ready("127.0.0.1", port, node)
    sh(INSTALL_ANOTHER, prefix, source_tree())

    local client = redis.connect("127.0.0.1", port)
    assert.truthy(client:call("ACL", "SETUSER", "alice", "on", ">secret").ok)
    local page = assert(http.get(("http://127.0.0.1:%d/page.js"):format(page_port)))
    assert.equal(tmp.read "scripts/lunode/page/page.js", page.body)
    local code, out, err = lunode.run { "backup", data, tmp.dir() .. "/backup" }
    assert.equal(0, code, out .. err)
    node:kill "TERM"
    assert.equal(0, node:wait(60), node:stderr())
  end)

  it("starts workers of its own version, under its own name", function()
    local prefix, bin = install()
    local dir = tmp.dir()
    tmp.write(dir .. "/job.lua", [[
      return { name = function() return require("lunode.version") .. " " .. io.lines "/proc/self/comm"() end }
    ]])
    local script = tmp.write(dir .. "/main.lua", [[
      assert(os.execute(("sh -e %q %q %q"):format(...)))
      local pool = require("lunode.workers").start "job"
      require("lunode.task").spawn(function()
        print(pool:call("name", {}, { timeout = 60 }))
        pool:close()
      end)
    ]])
    local installer = tmp.write(dir .. "/install", INSTALL_ANOTHER)
    assert.same({ 0, require "lunode.version" .. " lunode\n", "" },
      { lunode.run { bin = bin, "run", script, installer, prefix, source_tree() } })
  end)

  it("restarts itself as its own version", function()
    local prefix, bin = install()
    local dir = tmp.dir()
    local script = tmp.write(dir .. "/main.lua", [[
      local installer = ...
      if io.open(installer) then
        assert(os.execute(("sh -e %q %q %q"):format(...)))
        assert(os.remove(installer))
        assert(require("lunode.supervisor").restart())
      end
      print(require "lunode.version" .. " " .. io.lines "/proc/self/comm"())
    ]])
    local installer = tmp.write(dir .. "/install", INSTALL_ANOTHER)
    assert.same({ 0, require "lunode.version" .. " lunode\n", "" },
      { lunode.run { bin = bin, "run", script, installer, prefix, source_tree() } })
  end)

  it("has the reference and the simulator without their files", function()
    local _, bin = install()
    local code, out, err = lunode.run { bin = bin, "repl", "-e", "help(task.sleep)", cwd = "/" }
    assert.same({ 0, "" }, { code, err })
    assert.matches("^task.sleep%(seconds%)\n", out)

    local script = tmp.write(tmp.dir() .. "/main.lua", [[
      local world = require("lunode.sim").new { seed = 1 }
      local node = world:node("a", function() require("lunode.task").spawn(print, "simulated") end)
      world:run(1)
      io.write(node:output())
    ]])
    assert.same({ 0, "simulated\n", "" }, { lunode.run { bin = bin, "run", script } })
  end)

  it("reads and writes the other files beside its modules", function()
    local _, bin, modules = install()
    tmp.write(modules .. "/library.lua", "return 1")
    tmp.write(modules .. "/lunode_addon.lua", "return 2")
    local script = tmp.write(tmp.dir() .. "/main.lua", [[
      print(require "library" + require "lunode_addon")
      assert(io.open(package.path:match "^[^?]*" .. "lunode_build.lua", "w")):write("written"):close()
    ]])
    assert.same({ 0, "3\n", "" }, { lunode.run { bin = bin, "run", script } })
    assert.equal("written", tmp.read(modules .. "/lunode_build.lua"))
  end)
end)

describe("the binary of a build tree", function()
  it("reads the edited sources, until a build replaces it", function()
    local prefix, bin, modules = install()
    sh('cp -Rs "$2/scripts/lunode" "$1/sources" && rm "$1/sources/jwt.lua" && ln -s "$1/sources" "$3/lunode"',
      prefix, source_tree(), modules)
    tmp.write(prefix .. "/sources/jwt.lua", 'return "edited"')
    local script = tmp.write(tmp.dir() .. "/main.lua", [[
      print((require "lunode.jwt"))
      assert(os.remove(...))
      package.loaded["lunode.jwt"] = nil
      print(type(require("lunode.jwt").verify))
    ]])
    assert.same({ 0, "edited\nfunction\n", "" }, { lunode.run { bin = bin, "run", script, bin } })
  end)
end)
