-- docs/guide/cluster.md, docs/guide/production.md and docs/guide/groups.md: their blocks are run in one shell, as a
-- reader does, and print what the page says, but for numbers: terms, indexes, times and the cluster's own differ.

local lunode = require "spec.support.lunode"
local page = require "spec.support.page"
local ports = require "lunode.test.ports"
local shell_page = require "spec.support.shell_page"
local tmp = require "lunode.test.tmp"

local MARK = "\1"

-- Ignores numbers, the unit of a time, the width of columns, and the position of the leader among the members.
local function normal(text)
  text = text:gsub("( %d+%.%d+%.%d+ +)[%x-]+ ", "%1COMMIT "):gsub("(%d) ms ", "%1 s ")
  text = text:gsub("cluster %x+", "cluster #"):gsub("release " .. ("%x"):rep(12), "release #")
  text = text:gsub("%d+", "#"):gsub("#[#.:-]*#", "#"):gsub("[ \t]+", " ")
  return (text:gsub("(n# follower .*\n)(n# leader [^\n]*\n)", "%2%1"))
end

local function with_free_ports(text)
  local given = {}
  return (text:gsub("%f[%d]70%d%d%f[%D]", function(port)
    given[port] = given[port] or tostring(ports.free())
    return given[port]
  end))
end

-- `lunode up` needs a block of ports, so the page keeps its ports and gets a loopback address that nothing else uses.
local function on_own_address(text)
  local moved, host = shell_page.on_own_address(text)
  return (moved:gsub("%-%-no%-raw", "%0 -h " .. host))
end

-- Each member logs its clients' address only after the first election, for which a reader is too slow.
local AWAIT_CLIENTS = [[until lunode cluster status | awk '$4 == "-" { exit 1 }'; do sleep 0.05; done]]

-- Stands in for a Debian with the package: its directories are below the page's own, and units run as systemd would run
-- them, but for the user and the sandbox.
local DEBIAN = [[
mkdir -p etc/lunode var/lib/lunode run
ROOT=$PWD
apt-get() { :; }
chown() { :; }
systemctl() {
  local unit id
  for unit; do
    id=${unit#lunode@}
    [ "$id" != "$unit" ] || continue
    mkdir "$ROOT/run/$id"
    for file in "$ROOT/etc/credstore/lunode.$id."*; do
      cp "$file" "$ROOT/run/$id/${file##*/lunode."$id".}"
    done
    command=$(sed -n 's/^COMMAND=//p' "$ROOT/etc/lunode/$id.env" 2>/dev/null || echo kv)
    env $(sed -n "s/%i/$id/g; s/^Environment=//p" "$ROOT/unit") CREDENTIALS_DIRECTORY="$ROOT/run/$id" \
      COMMAND="$command" sh -c 'exec lunode $COMMAND' >"$ROOT/run/$id.log" 2>&1 &
  done
}
]]

for _, name in ipairs { "cluster", "production", "groups" } do
  describe("docs/guide/" .. name .. ".md", function()
    it("has blocks that do what it says, one after the other", function()
      local blocks = page.blocks(assert(tmp.read("docs/guide/" .. name .. ".md")))
      assert.is_true(#blocks >= 4)
      local dir = tmp.dir()
      local place = tmp.quote(dir)
      os.execute(("mkdir %s/bin && ln -s %s %s/bin/lunode"):format(place, tmp.quote(lunode.bin), place))
      local script = {
        "set -eu\nPATH=$PWD/bin:$PATH\ntrap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT\n",
        'redis-cli() { command redis-cli --no-raw "$@"; }\n', -- as on a terminal
      }
      for _, block in ipairs(blocks) do
        assert.equal("sh", block.kind)
        script[#script + 1] = block.code .. ("printf '%s\\n'\n"):format("\\001")
      end
      local whole = (name == "production" and with_free_ports or on_own_address)(table.concat(script))
      whole = whole:gsub("# any member accepts any command\n", "%0" .. AWAIT_CLIENTS .. "\n")
      local env = name == "production" and require("spec.support.sshd").start() or nil
      if name == "production" then
        local function below(code)
          return (code:gsub("%f[%w/]/(%l+)/(%l+)", function(top, rest)
            return (top == "etc" or top == "var") and ("%s/%s/%s"):format(dir, top, rest) or nil
          end))
        end
        tmp.write(dir .. "/unit", below(assert(tmp.read "share/lunode@.service.in")))
        whole = DEBIAN .. below(whole)
      end
      tmp.write(dir .. "/page.sh", shell_page.with_retries(whole))
      local code, out, err = shell_page.run { "bash", "page.sh", cwd = dir, env = env }
      err = err:gsub("[^\n]* Killed [^\n]*\n", "") -- the shell notices
      local printed = {}
      for text in out:gsub(dir:gsub("%p", "%%%0"), ""):gmatch("(.-)" .. MARK .. "\n") do
        printed[#printed + 1] = text
      end
      for i, block in ipairs(blocks) do
        assert.equal(normal(block.text or ""), normal(printed[i] or ""), err)
      end
      assert.same({ 0, "" }, { code, err })
    end)
  end)
end
