-- share/lunode@.service without a systemd that runs: what its own tools say of the unit, and a node in the same
-- sandbox, which must do all its work there.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local ports = require "lunode.test.ports"
local redis = require "spec.support.redis"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function run(...)
  local code, out, err = process.run { ... }
  return code, out .. err
end

local function has_systemd()
  return run("sh", "-c", "command -v systemd-analyze") == 0
end

-- The unit as it is installed, with the binary that is tested.
local function unit(name)
  local path = tmp.dir() .. "/" .. name
  return tmp.write(path, (assert(tmp.read("share/" .. name .. ".in")):gsub("@CMAKE_INSTALL_FULL_BINDIR@/lunode",
    (lunode.bin:gsub("%%", "%%%%")))))
end

-- All calls of a set, with those of the sets in it.
local function calls_of(set)
  local sets, at = {}, nil
  for line in select(2, run("systemd-analyze", "syscall-filter")):gmatch "[^\n]+" do
    local name, member = line:match "^(@%S+)", line:match "^%s+([%w@_-]+)%s*$"
    if name then
      at = {}
      sets[name] = at
    elseif at then
      at[#at + 1] = member
    end
  end
  local all = {}
  local function add(name)
    for _, member in ipairs(sets[name]) do
      if sets[member] then
        add(member)
      else
        all[member] = true
      end
    end
  end
  add(set)
  return all
end

-- What the unit has of it: nothing can be written but the data, no capabilities, another user.
local SANDBOX = [[
  mount --make-rprivate / && mount --bind "$1" "$1" && mount -o remount,bind,ro / || exit 77
  cd "$1"
  shift
  exec setpriv --reuid 65534 --regid 65534 --clear-groups --no-new-privs --bounding-set=-all --inh-caps=-all "$@"
]]

describe("the unit lunode@.service", function()
  it("is one that systemd-analyze has nothing to say against", function()
    if not has_systemd() then
      return pending "there is no systemd-analyze"
    end
    for _, name in ipairs { "lunode@.service", "lunode-backup@.service" } do
      local path = unit(name)
      assert.same({ 0, "" }, { run("systemd-analyze", "verify", "--man=no", (path:gsub("@", "@main"))) })
      local _, report = run("systemd-analyze", "security", "--offline=true", path)
      assert.is_true(tonumber(report:match "exposure level for %S+ ([%d.]+)") < 2.5, report)
    end
  end)

  it("fails a reload if a credential was added, changed or removed since the start", function()
    local copies, store = tmp.dir(), tmp.dir()
    local function check()
      return run("share/check-credentials", "main", copies, store .. "/none", store)
    end
    for option in tmp.read("share/lunode@.service.in"):gmatch "\nLoadCredential=([^:]+)" do
      local function assert_refused()
        local code, text = check()
        assert.equal(1, code)
        assert.truthy(text:find(option .. " has changed", 1, true), text)
        assert.truthy(text:find("systemctl restart lunode@main", 1, true), text)
      end
      local source = tmp.write(store .. "/lunode.main." .. option, "old")
      assert_refused()
      tmp.write(copies .. "/" .. option, "old")
      assert.same({ 0, "" }, { check() })
      tmp.write(source, "new")
      assert_refused()
      os.remove(source)
      assert_refused()
      tmp.write(source, "old")
    end
  end)

  it("lets a node do all that it does, as nobody who can write elsewhere", function()
    local dir = tmp.dir()
    local usable = has_systemd() and run("unshare", "-m", "strace", "-o", "/dev/null", "setpriv", "true") == 0
    if not usable then
      return pending "this takes root, strace and systemd-analyze"
    end
    run("chown", "65534:65534", dir)
    local port, page = ports.free(), "127.0.0.1:" .. ports.free()
    local node = process.start {
      "unshare", "-m", "sh", "-c", SANDBOX, "sh", dir, "strace", "-f", "-o", dir .. "/calls", lunode.bin, "kv",
      "--listen", "127.0.0.1:" .. port, "--data", dir .. "/data", "--http", page, "--sync", "always",
      env = { ASAN_OPTIONS = "detect_leaks=0" },
    }
    redis.wait_ready("127.0.0.1", port, node)
    local client = redis.connect("127.0.0.1", port)
    client:call("SET", "a", ("x"):rep(100000))
    client:call("ACL", "SETUSER", "ann", "on", ">pw")
    assert.equal("x", client:call("EVAL", "return redis.call('GETRANGE', 'a', 0, 0)", 0))
    assert.same({ 0, "ok\n" }, { run("curl", "-s", "http://" .. page .. "/readyz") })
    assert.equal(0, (lunode.run { "backup", dir .. "/data", dir .. "/copy" }))
    local child = select(2, run("pgrep", "-f", "^" .. lunode.bin .. " kv .*" .. dir)):match "%d+"
    run("kill", "-TERM", child)
    assert.equal(0, node:wait(30))
    local allowed, seen, calls = calls_of "@system-service", {}, assert(tmp.read(dir .. "/calls"))
    assert.is_nil(calls:find("PROT_WRITE|PROT_EXEC", 1, true)) -- MemoryDenyWriteExecute
    local families = (" " .. tmp.read("share/lunode@.service.in"):match "RestrictAddressFamilies=(%C+)" .. " ")
    for family in calls:gmatch "socket%((AF_%w+)" do
      assert.truthy(families:find(" " .. family .. " ", 1, true), family)
    end
    for name in calls:gmatch "%f[^\n%z]%d+ +([%l%d_]+)%(" do
      seen[name] = true
    end
    assert.is_true(seen.epoll_pwait or seen.epoll_wait or seen.epoll_pwait2)
    for name in pairs(seen) do
      assert.is_true(allowed[name], name)
    end
  end)
end)

describe("the unit lunode-backup@.service", function()
  it("is not in a failed state after it was stopped", function()
    local dir, port = tmp.dir(), ports.free()
    local node = lunode.start { "kv", "--listen", "127.0.0.1:" .. port, "--data", dir .. "/data" }
    redis.wait_ready("127.0.0.1", port, node)
    local backup = lunode.start { "backup", "--continuous", dir .. "/data", dir .. "/backup" }
    wait.till(function() return (backup:stdout() .. backup:stderr()):find "following the log" end, 60)
    backup:kill "TERM"
    local successful = tmp.read("share/lunode-backup@.service.in"):match "\nSuccessExitStatus=(%d+)\n" or 0
    assert.equal(tonumber(successful), backup:wait(60))
  end)
end)

describe("the Debian package's maintainer scripts", function()
  -- A private /run makes it look as if systemd were running.
  local WITH_SYSTEMD = 'mount -t tmpfs tmpfs /run && mkdir -p /run/systemd/system && exec "$@"'

  it("restart the nodes under the new units, and stop them on removal", function()
    if run("unshare", "-m", "sh", "-c", WITH_SYSTEMD, "sh", "true") ~= 0 then
      return pending "mount namespaces are not available"
    end
    local bin = tmp.dir()
    for name, script in pairs { adduser = "", systemctl = 'echo "$*" >&2', ["deb-systemd-invoke"] = 'echo "$*" >&2' } do
      run("chmod", "+x", tmp.write(bin .. "/" .. name, "#!/bin/sh\n" .. script .. "\n"))
    end
    local function maintainer(script, ...)
      return { run("unshare", "-m", "sh", "-c", WITH_SYSTEMD, "sh", "env", "PATH=" .. bin, "/bin/sh",
        "share/dev/debian/lunode." .. script, ...) }
    end
    assert.same({ 0, "--system daemon-reload\ntry-restart lunode@*.service lunode-backup@*.service\n" },
      maintainer("postinst", "configure", "0.1.0"))
    assert.same({ 0, "" }, maintainer("prerm", "upgrade", "0.2.0"))
    assert.same({ 0, "stop lunode-backup@*.service lunode@*.service\n" }, maintainer("prerm", "remove"))
    assert.same({ 0, "--system daemon-reload\n" }, maintainer("postrm", "remove"))
  end)

  it("disable the instances when the package is purged", function()
    local root = tmp.dir()
    local wants = root .. "/etc/systemd/system/multi-user.target.wants"
    run("mkdir", "-p", wants)
    for _, name in ipairs { "lunode@n1", "lunode-backup@n1", "other" } do
      run("ln", "-s", "/nowhere", ("%s/%s.service"):format(wants, name))
    end
    assert.same({ 0, "" }, { run("env", "DPKG_ROOT=" .. root, "sh", "share/dev/debian/lunode.postrm", "purge") })
    assert.same({ 0, "other.service\n" }, { run("ls", wants) })
  end)
end)
