-- `lunode deploy`: what a release contains, the stored format, and clusters of `lunode up`.
-- guarantees/releases_spec.lua has the scenarios for every kind of node.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local packs = require "lunode.cli.deploy.pack"
local ports = require "lunode.test.ports"
local shell_page = require "spec.support.shell_page"
local sorted = require "lunode.sorted"
local stores = require "lunode.release.store"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local function project(contents)
  local dir = tmp.dir()
  for path, text in pairs(contents) do
    data.sh("mkdir -p %s", (dir .. "/" .. path):match "^.*/")
    tmp.write(dir .. "/" .. path, text)
  end
  return dir
end

describe("a release", function()
  it("has the modules and files that the code names, and no others", function()
    local dir = project {
      ["s.lua"] = [[
        local file = require "lunode.file" -- require "commented"
        local text = 'require "quoted"', pcall(require, "optional"), require "native"
        file.read "./page.html" file.read "state" file.write("state", "") file.read "../outside"
        return function(name) return require "late" .. name, require("handlers." .. name) end]],
      ["late/init.lua"] = 'return require "late.inner"', ["late/inner.lua"] = 'return require "late"',
      ["handlers/a.lua"] = "", ["commented.lua"] = "", ["page.html"] = "<p>", state = "", ["static/a.css"] = "",
    }
    local release, needs = packs.pack(dir .. "/s.lua", { "static" })
    assert.same({ "handlers.a", "late", "late.inner" }, sorted.keys(release.modules))
    assert.same({ ["page.html"] = "<p>", ["static/a.css"] = "" }, release.files)
    assert.same({ "lunode.file", "native" }, needs)
  end)

  it("has the modules that are named with slashes, and the files that are named from the working directory", function()
    local dir = project {
      ["app/s.lua"] = [[local file = require "lunode.file" file.read "app/page.html" file.read "key"
        return function(name) return require("handlers/" .. name) end]],
      ["app/handlers/a.lua"] = "return 1", ["app/page.html"] = "<p>", key = "",
    }
    assert.equal("return 1", packs.pack(dir .. "/app/s.lua", {}).modules["handlers/a"])
    local code, out, err = lunode.run { cwd = dir, "deploy", "app/s.lua", "nowhere" }
    assert.matches("^1 release %x+: s.lua, app/page.html and 1 module.*no console", code .. " " .. out .. err)
  end)

  it("has the parts that a package names relative to itself, and no other file of it", function()
    local dir = project {
      ["s.lua"] = 'require "p"', ["p/init.lua"] = 'require((...) .. ".a")', ["p/b.lua"] = "", ["p/secret.lua"] = "",
      ["p/a.lua"] = 'local base = (...):match "^.*%." require(base .. "b")',
    }
    assert.same({ "p", "p.a", "p.b" }, sorted.keys(packs.pack(dir .. "/s.lua", {}).modules))
  end)

  it("comes with a warning for what it may lack", function()
    for script, expected in pairs {
      ['require "portable"'] = "portable.lua may need the module ffi", ["require(name)"] = "--directory",
      ['package.path = "lib/?.lua" require "m"'] = "--directory", ['dofile "portable.lua"'] = "names portable.lua",
      ['local PATH = "pages/a.txt"'] = "names pages/a.txt", ['read("pages/" .. name)'] = "names pages/a.txt",
      ['io.open "rate.txt"'] = "opens rate.txt with `io`",
    } do
      local dir = project {
        ["s.lua"] = script, ["portable.lua"] = 'if jit then require "ffi" end', ["pages/a.txt"] = "", ["rate.txt"] = "",
      }
      local _, needs, warnings = packs.pack(dir .. "/s.lua", { script:match "rate.txt" })
      assert.same({}, needs)
      assert.matches(expected, table.concat(warnings), 1, true)
    end
  end)

  it("is refused beyond its limits, outside of its directory, and with a module that does not compile", function()
    local dir = project { ["s.lua"] = "", ["bad.lua"] = "return return", ["links/a"] = "" }
    data.sh("cd %s && truncate -s 4G large && ln -s %s links/out && mkdir many && cd many && seq 1000 | xargs touch",
      dir, tmp.write(tmp.dir() .. "/other", ""))
    for path, expected in pairs {
      large = "at most 8 MiB", many = "at most 1000 files", links = "leaves the script's", [".."] = "is outside",
      ["bad.lua"] = "bad.lua:1:", none = "none",
    } do
      assert.matches(expected, select(2, packs.pack(dir .. "/s.lua", { path })), 1, true)
    end
  end)
end)

describe("the release of a directory", function()
  local KEY = "-----BEGIN EC PRIVATE KEY-----\nAAAA\n"
  local function pack(contents, included, excluded)
    contents["s.lua"] = contents["s.lua"] or ""
    local dir = project(contents)
    data.sh("ln -s s.lua %s/link.lua", dir)
    return packs.pack(dir .. "/s.lua", included or {},
      { is_directory = true, excluded = excluded, configs = { ["n1.lua"] = true } })
  end

  it("has all Lua files but the hidden, linked and excluded ones, and those of data directories", function()
    local release, _, warnings = pack({
      ["lib/m.lua"] = 'require "dkjson" require("lunode.file").read "page.html"', ["page.html"] = "", notes = "",
      ["s_spec.lua"] = 'require "luassert"', [".git/a.lua"] = "", ["old/a.lua"] = "", ["older.lua"] = "",
      ["n1/FORMAT"] = "", ["n1/a.lua"] = "", ["n2/store/FORMAT"] = "", ["n2/a.lua"] = "",
    }, {}, { "old" })
    assert.same({ "lib/m.lua", "older.lua", "page.html", "s_spec.lua" }, sorted.keys(release.files))
    assert.same({ "dkjson" }, sorted.keys(release.modules))
    assert.matches("link.lua is a link", table.concat(warnings))
  end)

  it("has a config file or a private key only if that is included by name", function()
    for path, text in pairs {
      ["etc/a.lua"] = 'return { requirepass = "x" }', ["etc/b.lua"] = 'api_key = "x"', ["etc/key.pem"] = KEY,
      ["etc/n1.lua"] = "return { rate = 1 }", ["etc/key.lua"] = ("return %q"):format(KEY),
    } do
      assert.matches("--exclude " .. path, select(2, pack({ [path] = text }, { "etc" })), 1, true)
      assert.equal(text, pack({ [path] = text }, { path }).files[path])
    end
    assert(pack { ["s.lua"] = 'require "defaults"', ["lib/defaults.lua"] = 'return { listen = "127.0.0.1:80" }' })
  end)

  it("is read from a sample of format 2", function()
    local release = assert(require("lunode.release").decode(tmp.read "spec/formats/release-2"))
    assert.same({ true, "s.lua", { rock = "return 2" }, { ["lib/m.lua"] = "return 3" }, { "prod.lua" } },
      { release.is_directory, release.file, release.modules, release.files, release.excluded })
  end)
end)

describe("a member's releases", function()
  it("are read from a file of format 1, unless it is damaged", function()
    local bytes = tmp.read "spec/formats/releases-1"
    local store = assert(stores.decode(bytes))
    assert.same({ "node", "s.lua", 7, "55ca454692a0" },
      { store.kind, store.script, store.generation, store.current.name })
    assert.same({ { m = "return 2" }, { ["a.txt"] = "\0" }, "return 1" },
      { store.current.modules, store.current.files, stores.find(store, store.previous).text })
    assert.matches("damaged", select(2, stores.decode(bytes:sub(1, -2) .. "x")))
  end)

  it("name the previous one, which need not be the next in the list", function()
    local store = assert(stores.decode(tmp.read "spec/formats/releases-1-previous"))
    assert.same({ "55ca454692a0", "files", 2 }, { store.name, store.previous, #store.kept })
  end)

  it("have an unfinished deploy, which 0.7.0 stores as the bare release", function()
    local dir = tmp.dir()
    for sample, generation in pairs { ["release-2"] = 0, ["releases-1-previous"] = 7 } do
      tmp.write(dir .. stores.NEXT, tmp.read("spec/formats/" .. sample))
      local tried = stores.read_next(dir)
      assert.same({ "s.lua", generation }, { tried.current.file, tried.generation })
    end
  end)

  it("are read from the file when they are needed, except for the current one", function()
    local dir, bytes = tmp.dir(), tmp.read "spec/formats/releases-1-previous"
    tmp.write(dir .. stores.FILE, bytes)
    local store = stores.read(dir)
    stores.shrink(store, dir)
    local earlier = store.kept[2]
    assert.is_nil(earlier.bytes or earlier.text or earlier.files or earlier.modules)
    assert.equal("return 1", stores.find(store, earlier.name).text)
    assert.equal(bytes, stores.encode(store))
    os.remove(dir .. stores.FILE)
    assert.same({ store.name }, stores.names(stores.decode(stores.encode(store))))
  end)

  it("are dropped if their file is damaged, but not for a lack of memory", function()
    local dir, bytes = tmp.dir(), tmp.read "spec/formats/releases-1-previous"
    tmp.write(dir .. stores.FILE, bytes)
    local store = stores.read(dir)
    stores.shrink(store, dir)
    local read_now = stub(require "lunode.file_io", "read_now", nil, "Cannot allocate memory", "ENOMEM")
    local _, err = pcall(stores.encode, store)
    read_now:revert()
    assert.matches("cannot read .*/releases: Cannot allocate memory", err)
    for _, size in ipairs { 10, #bytes // 2 } do
      tmp.write(dir .. stores.FILE, bytes:sub(1, size))
      assert.same({ store.name }, stores.names(stores.decode(stores.encode(store))))
    end
  end)

  it("are named by a configuration, through changes of its members, and never by an earlier deploy", function()
    local text = tmp.read "spec/formats/config-release-1"
    local config = assert(require("lunode.raft.core.config").decode(text))
    assert.same({ text, {} }, { config:encode(), config.removed })
    assert.same({ generation = 1798700000000, name = "55ca454692a0" }, config:with { kind = "add", id = "n2" }.release)
    assert.is_nil((config:with { kind = "release", id = "files", generation = 7 }))
  end)

  it("have a boundary in the log only if the deploy that names them says so", function()
    assert.is_true(assert(stores.decode(tmp.read "spec/formats/releases-1-boundary-1")).has_boundary)
    assert.is_nil(assert(stores.decode(tmp.read "spec/formats/releases-1-path")).has_boundary)
    local configs, text = require "lunode.raft.core.config", tmp.read "spec/formats/config-boundary-1"
    local config = assert(configs.decode(text))
    assert.same({ text, {}, true }, { config:encode(), config.removed, config.release.has_boundary })
    assert.is_true(config:with { kind = "add", id = "n2" }.release.has_boundary)
    assert.is_nil(config:with { kind = "release", id = "files", generation = 1798700000001 }.release.has_boundary)
    local of_older_leader = text:gsub("1798700000000:", "1798700000001:")
    assert.is_nil(configs.decode(of_older_leader).release.has_boundary)
  end)

  it("say whether a deploy to stopped members was no rollback", function()
    assert.is_true(assert(stores.decode(tmp.read "spec/formats/releases-1-forward")).is_forward)
    assert.is_nil(assert(stores.decode(tmp.read "spec/formats/releases-1-boundary-1")).is_forward)
  end)

  it("have the notes of a machine, and the mark of its own files", function()
    local store = assert(stores.decode(assert(tmp.read "spec/formats/releases-1-machine")))
    assert.same({ settings = { fee = 2 }, unnamed = store.name, is_unnamed = true }, store.notes)
    assert.same({ true, "return 1" }, { store.current.is_own, store.current.modules.rate })
  end)

  it("have a predecessor in the log only after a forward deploy", function()
    local configs, text = require "lunode.raft.core.config", tmp.read "spec/formats/config-predecessor-1"
    local config = assert(configs.decode(text))
    assert.same({ text, {}, "46bbc5390c02" }, { config:encode(), config.removed, config.release.predecessor })
    local function predecessor(name, takes_earlier)
      local change = { kind = "release", id = name, generation = 1798700000001, takes_earlier = takes_earlier }
      return config:with(change).release.predecessor
    end
    assert.equal("55ca454692a0", predecessor("other", true))
    assert.is_nil(predecessor("other", false))
    assert.equal("46bbc5390c02", predecessor("55ca454692a0", false))
    local of_older_leader = text:gsub("1798700000000:55", "1798700000001:55")
    assert.is_nil(configs.decode(of_older_leader).release.predecessor)
  end)

  it("are bounded, and each is kept once", function()
    local store = { kept = {} }
    for name in ("abcdefd"):gmatch "." do
      store = stores.with(store, { name = name }, 1)
    end
    assert.same({ { name = "d" }, { name = "f" }, { name = "e" }, { name = "c" }, { name = "b" } }, store.kept)
  end)
end)

describe("lunode deploy on a cluster of lunode up", function()
  local NODE = [[return require("lunode.node").define { name = "c", start = function(self)
    self.peers:serve {} self:serve { get = function() return require "value" end } end }]]

  local function up(dir, ...)
    local host = select(2, shell_page.on_own_address "")
    local cluster = lunode.start { cwd = dir, "up", "--listen", host .. ":7000", ... }
    wait.till(function() return assert(cluster:is_alive(), cluster:stderr()) and cluster:stdout():find "ready" end, 120)
    return function(...)
      local code, out, err = lunode.run { cwd = dir, seconds = 120, ... }
      return code .. " " .. out .. err
    end, host, cluster
  end

  it("warns of a missing module, and passes no code over links without a secret", function()
    local dir = project { ["c.lua"] = NODE, ["value.lua"] = "return 1", ["other/c.lua"] = NODE }
    local run, host, cluster = up(dir, "c.lua", "--members", "2")
    data.sh("rm %s/value.lua", dir)
    assert.matches("^0 .*warning: the module value is neither in the release nor installed",
      run("deploy", "--dry-run", "c.lua", "cluster"))
    assert.matches("^1 .*there is no earlier release.*before it joined", run("deploy", "--rollback", "cluster"))
    tmp.write(dir .. "/other/value.lua", "return 2")
    data.sh("mv %s/cluster/n2/console.sock %s/hidden.sock", dir, dir)
    assert.matches("^1 .*n2 is running", run("deploy", "other/c.lua", "cluster"))
    assert.matches("^0 .*n1, n2: changed", run("deploy", "other/c.lua", "cluster/n1", "hidden.sock"))
    assert.matches("^0 n1 runs release .*the files were not read", run("reload", "cluster/n1"))
    assert.matches("^1 .*n1 is named twice", run("deploy", "other/c.lua", "cluster/n1", "cluster/n1/"))
    local repl = lunode.start { cwd = dir, "run", tmp.write(dir .. "/plain.lua",
      'assert(require("lunode.repl").listen("plain.sock", {})) print "ready" io.flush() require("lunode.loop").run()') }
    wait.till(function() return assert(repl:is_alive(), repl:stderr()) and repl:stdout():find "ready" end, 120)
    assert.matches("^1 .*plain.sock is not a node", run("deploy", "other/c.lua", "plain.sock"))
    cluster:kill "TERM"
    cluster:wait()
    data.sh("cd %s && echo 'return 1' >value.lua && rm cluster/n2/releases", dir)
    cluster = lunode.start { cwd = dir, "up", "c.lua" }
    wait.till(function() return cluster:stdout():find "ready" end, 120)
    assert.matches("^0 .*n2: would change from the plain files", run("deploy", "--dry-run", "other/c.lua", "cluster"))
    assert.equal("0 2\n", run("repl", "-e", ('peer("%s:7000"):get()'):format(host)))
  end)

  it("warns of an --include that outlasts a rollback, and of a timer that does not outlast a deploy", function()
    local dir = project {
      ["c.lua"] = NODE:gsub("self.peers", '_G.require "jobs" %0'), ["value.lua"] = "return 1", ["private/a.txt"] = "",
      ["jobs.lua"] = 'require("lunode.loop").timer(3600, print)',
    }
    local run = up(dir, "c.lua", "--members", "1")
    assert.matches("^0 ", run("deploy", "--directory", "c.lua", "cluster"))
    assert.not_matches("still include", run("deploy", "--include", "private", "--remember", "c.lua", "cluster"))
    assert.matches("^0 .*warning: later deploys still include private", run("deploy", "--rollback", "cluster"))
    local member = lunode.start { cwd = dir, "run", "c.lua", "--data", "own", "--listen", "127.0.0.1:0" }
    wait.till(function() return member:stdout():find "listening" end, 120)
    assert.matches("^0 ", run("deploy", "--directory", "c.lua", "own"))
    member:kill "TERM"
    member:wait()
    member = lunode.start { cwd = dir, "run", "c.lua", "--data", "own", "--listen", "127.0.0.1:0" }
    wait.till(function() return member:stdout():find "listening" end, 120)
    assert.matches("the module jobs is a part of the release, so the next deploy closes its timers", member:stderr())
  end)

  it("commits code that needs a restart only in place of a script that serves nothing", function()
    local STUB = 'return require("lunode.node").define { name = "c", start = function(self) %s end }'
    for body, expected in pairs {
      ["self:serve {}"] = "^3 .*restart the member, or deploy other code\n$",
      ["self:serve { get = print }"] = "^1 .*requires a restart", ["self:listen {}"] = "^1 .*requires a restart",
    } do
      local run = up(project { ["s.lua"] = STUB:format(body), ["c.lua"] = NODE, ["value.lua"] = "" }, "s.lua",
        "--members", "1")
      assert.matches(expected, run("deploy", "c.lua", "cluster"))
    end
  end)

  it("says what to type for a member that was down, and so does the status of a node without Raft", function()
    local dir = project { ["c.lua"] = NODE, ["value.lua"] = "return 1" }
    local run, host, cluster = up(dir, "c.lua", "--members", "2")
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    data.sh("cd %s && echo 'return 2' >value.lua", dir)
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    data.sh("kill $(cat %s/cluster/n1.pid)", dir)
    wait.till(function() return cluster:stderr():find "n1 exited" end, 120)
    local output = run("deploy", "--rollback", "cluster")
    local name = assert(output:match "when it runs: lunode deploy %-%-rollback %-%-to (%x+) cluster", output)
    assert.matches("^1 .*n1 +unreachable\nn2 +ok\ncode on n2: release " .. name,
      run("cluster", "status", "--data", "cluster"))
    cluster:kill "USR1"
    assert.equal("0 ", run("cluster", "wait", "--data", "cluster"))
    assert.matches(("out of date: n1; run `lunode deploy --rollback --to %s cluster`"):format(name),
      run("cluster", "status", "--data", "cluster"), 1, true)
    assert.matches("^0 .*n2: no change", run("deploy", "--rollback", "--to", name, "cluster"))
    assert.matches("^0 .*code on n1, n2: release " .. name .. "[^\n]*\n%-%-rollback deploys release %x+\n$",
      run("cluster", "status", "--data", "cluster"))
    assert.equal("0 1\n", run("repl", "-e", ('peer("%s:7000"):get()'):format(host)))
  end)

  it("rolls back after a deploy that was repeated for a new member", function()
    local dir = project { ["c.lua"] = NODE, ["value.lua"] = "return 1" }
    local run, host, cluster = up(dir, "c.lua", "--members", "2")
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    tmp.write(dir .. "/value.lua", "return 2")
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    data.sh("rm %s/cluster/n2/releases", dir)
    cluster = lunode.start { cwd = dir, "up", "c.lua" }
    wait.till(function() return cluster:stdout():find "ready" end, 120)
    assert.matches("^0 .*n2: changed from the plain files", run("deploy", "c.lua", "cluster"))
    assert.matches("^0 .*n1, n2: changed", run("deploy", "--rollback", "cluster"))
    assert.equal("0 1\n", run("repl", "-e", ('peer("%s:7001"):get()'):format(host)))
  end)

  it("rolls back a stopped member that has got the last release from a repeated deploy", function()
    local dir = project { ["k.lua"] = "-- first", ["next/k.lua"] = "-- next" }
    local run, _, cluster = up(dir, "--members", "2", "--", "--load", "k.lua")
    local first = assert(run("deploy", "k.lua", "cluster"):match "^0 release (%x+)")
    data.sh("cd %s && cp cluster/n2/releases missed", dir)
    assert.matches("^0 ", run("deploy", "next/k.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    data.sh("cd %s && cp missed cluster/n2/releases", dir)
    cluster = lunode.start { cwd = dir, "up", "--", "--load", "k.lua" }
    wait.till(function() return assert(cluster:is_alive(), cluster:stderr()) and cluster:stdout():find "ready" end, 120)
    assert.matches("^0 .*n2: changed from release " .. first, run("deploy", "next/k.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    assert.matches("^0 .*release " .. first, run("deploy", "--rollback", "cluster/n2"))
  end)

  -- Its `migrate` does not end in the run with the number STALLS. With several groups, the first one is a dry run.
  local MIGRATING = [[local node = require "_G"
    return require("lunode.service").define { name = "s", sharded = true, keys = {}, version = 2,
      migrate = { [2] = function() node.RUNS = (node.RUNS or 0) + 1 while node.RUNS == node.STALLS do end end } }]]
  local FIRST = [[return require("lunode.service").define { name = "s", sharded = true, keys = {},
    settings = { n = 1 } }]]
  local UNLIMITED = "--operation-instructions=1000000000000"

  it("rolls back a service whose new group has no release yet", function()
    local dir = project { ["s.lua"] = FIRST, ["next/s.lua"] = FIRST .. " -- next" }
    local run, host = up(dir, "s.lua", "--groups", "2", "--members", "1")
    local first = assert(run("deploy", "s.lua", "cluster"):match "^0 release (%x+)")
    assert.matches("^0 ", run("deploy", "next/s.lua", "cluster"))
    local address = host .. ":7012"
    local group = lunode.start {
      cwd = dir, "run", "s.lua", "--group", "g3", "--topology", ("http://%s:7050/s"):format(host), "--id", "n3",
      "--listen", host .. ":7002", "--data", "n3", "--cluster-listen", address, "--cluster-init", "n3=" .. address,
    }
    wait.till(function() return assert(group:is_alive(), group:stderr()) and group:stderr():find "others run" end, 120)
    assert.matches("^0 .*n3: changed from the plain files to release " .. first,
      run("deploy", "--rollback", "cluster", "n3"))
  end)

  local function stall(run, dir, id, count)
    assert.matches("^0 ", run("attach", "cluster/" .. id, "-e", 'require("_G").STALLS = ' .. count))
    local command = lunode.start { cwd = dir, "deploy", "new.lua", "cluster" }
    wait.till(function()
      assert(command:is_alive(), command:stderr())
      return run("attach", "cluster/" .. id, "-e", 'require("_G").RUNS') == ("0 %d\n"):format(count)
    end, 120)
    return command
  end

  it("is not disturbed by SIGHUP, which takes effect afterwards", function()
    local dir = project {
      ["s.lua"] = FIRST, conf = "--", ["new.lua"] = MIGRATING:gsub("version", "settings = { n = 1 }, %0"),
    }
    local run, _, cluster = up(dir, "s.lua", "--members", "1", "--", "--config", dir .. "/conf", UNLIMITED)
    local command = stall(run, dir, "n1", 1)
    data.sh("cd %s && echo 'n = 2' >conf && kill -HUP $(cat cluster/n1.pid)", dir)
    wait.till(function() return cluster:stderr():find "was read again" end, 120)
    run("attach", "cluster/n1", "-e", 'require("_G").STALLS = 0')
    assert.equal(0, command:wait(60), command:stderr())
    wait.till(function()
      return run("attach", "cluster/n1", "-e", 'require("lunode.service").settings.n') == "0 2\n"
    end, 60)
  end)

  it("says after Ctrl-C that earlier groups have switched, and the status shows all groups", function()
    local dir = project { ["s.lua"] = FIRST, ["new.lua"] = MIGRATING }
    local run, host = up(dir, "s.lua", "--members", "1", "--groups", "2", "--", UNLIMITED)
    local command = stall(run, dir, "n2", 2)
    command:kill "INT"
    assert.equal(130, command:wait(60))
    assert.matches("group g2 keeps the old code.*those before group g2 have switched", command:stderr())
    assert.not_matches("the old code stays", command:stderr())
    assert.matches("^1 group g1, .*on n1: release.*group g2, .* other code\n.*the code on n2 differs.*`lunode deploy`",
      run("cluster", "status", "--data", "cluster"))
    assert.matches('"other_shards".*"g2"', run("cluster", "status", "--data", "cluster", "--format", "json"))
    assert.matches("^1 .*g1 .*other code %(%x+%).*g2 .*other code %(files%): deploy again",
      run("cluster", "groups", "--node", host .. ":7000"))
    assert.matches("^0 ", run("deploy", "new.lua", "cluster"))
    assert.not_matches("other code", run("cluster", "groups", "--node", host .. ":7000"))
  end)

  it("has backups that open, although an earlier version gave them the rows of a bare driver", function()
    local dir = project { ["s.lua"] = "a syntax error" }
    data.sh("tar -xzf spec/formats/service-as-driver.tar.gz -C %s", dir)
    assert.equal(0, (lunode.run { cwd = dir, "restore", "backup", "data" }))
    local node = lunode.start { cwd = dir, "run", "s.lua", "--data", "data", "--listen", "127.0.0.1:0" }
    wait.till(function() return assert(node:is_alive(), node:stderr()) and node:stdout():find "listens" end, 120)
    assert.equal("1, 1\n", (select(2, lunode.run { cwd = dir, "attach", "data", "-e", 's:get "a", s:get "b"' })))
  end)

  it("switches the earlier members back at Ctrl-C, also in a reload", function()
    local dir = project { ["c.lua"] = NODE, ["value.lua"] = "return 1" }
    local run, host = up(dir, "c.lua", "--members", "2")
    local function has_value(value)
      return run("repl", "-e", ('peer("%s:7000"):get()'):format(host)) == ("0 %d\n"):format(value)
    end
    data.sh("cd %s && mkfifo pipe && echo 'return 2' >value.lua", dir)
    tmp.write(dir .. "/c.lua", (NODE:gsub("self.peers", 'if self.id == "n2" then io.open("pipe"):read "a" end %0')))
    local command = lunode.start { cwd = dir, "reload", "cluster" }
    wait.till(function() return has_value(2) end, 120)
    command:kill "INT"
    assert.equal(130, command:wait(60))
    assert.matches("nothing was committed", command:stderr())
    wait.till(function() return has_value(1) end, 120)
    data.sh("exec 3<>%s/pipe", dir) -- releases n2
  end)

  it("checks workers unless it is a rollback, and reports code that stays uncommitted", function()
    local SCRIPT = [[return require("lunode.node").define { name = "c", start = function(self)
      assert(not self.state.is_converted, "another format")
      self.state.number = %d
      %s
    end }]]
    local WORKER, CONVERT = 'require("lunode.workers").start "job"', "self.state.is_converted = true "
    local dir = project {
      ["c.lua"] = SCRIPT:format(0, ""), database = "", ["job.lua"] = 'assert(io.open "database") return {}',
    }
    local run = up(dir, "c.lua", "--members", "1")
    local function deploy(number, body, ...)
      tmp.write(dir .. "/c.lua", SCRIPT:format(number, body))
      return run("deploy", "c.lua", "cluster", ...)
    end
    assert.matches("^0 ", deploy(1, WORKER))
    assert.matches("^0 ", deploy(2, WORKER))
    os.remove(dir .. "/database")
    assert.matches("^1 .*worker job cannot start", deploy(3, WORKER))
    assert.matches("^0 ", run("deploy", "--rollback", "cluster"))
    assert.matches("^0 ", deploy(4, 'io.open("database", "w"):close() ' .. WORKER))
    os.remove(dir .. "/database")
    assert.matches("^3 .*could not be undone", deploy(5, CONVERT .. WORKER))
    wait.till(function() return run("cluster", "status", "--data", "cluster"):find "which is not committed" end, 120)
  end)

  it("refuses a machine with an invalid `version`", function()
    local SCRIPT = [[return require("lunode.node").define { name = "c", start = function(self)
      self:replicate { state = {}, apply = function() end }
    end }]]
    local dir = project { ["c.lua"] = SCRIPT }
    local run = up(dir, "c.lua", "--members", "1")
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    tmp.write(dir .. "/c.lua", (SCRIPT:gsub("state =", "version = 0, %0")))
    assert.matches("^1 .*'version' would be ignored", run("deploy", "c.lua", "cluster"))
  end)

  it("accepts a `version` that a table machine inherits, and so does a restart", function()
    local dir = project { ["c.lua"] = [[return require("lunode.node").define { name = "c", start = function(self)
      local machine = { state = {}, apply = function() return "done" end }
      self.state.raft = self:replicate(setmetatable(machine, { __index = { version = 2 } }))
    end }]] }
    local run, _, cluster = up(dir, "c.lua", "--members", "1")
    assert.matches("^0 .*done", run("attach", "cluster/n1", "-e", 'self.state.raft:propose "x"'))
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    cluster = lunode.start { cwd = dir, "up", "c.lua" }
    wait.till(function() return assert(cluster:is_alive(), cluster:stderr()) and cluster:stdout():find "ready" end, 120)
    assert.matches("^0 .*done", run("attach", "cluster/n1", "-e", 'self.state.raft:propose "x"'))
  end)

  it("applies --include and --exclude once, unless --remember is given", function()
    local dir = project {
      ["c.lua"] = NODE, ["value.lua"] = 'require("lunode.file").read "b.txt" return 1', ["a.txt"] = "",
      ["b.txt"] = "",
    }
    local run = up(dir, "c.lua", "--members", "1")
    local function shipped(...)
      return (assert(run("deploy", "c.lua", "cluster", ...):match "^0 release (%x+: .-) and"))
    end
    local first = shipped()
    assert.matches(": c.lua, b.txt$", first)
    assert.matches(": c.lua, a.txt$", shipped("--include", "a.txt", "--exclude", "b.txt"))
    assert.equal(first, shipped())
    assert.equal(shipped("--remember", "--include", "a.txt", "--exclude", "b.txt"), shipped())
  end)

  it("accepts a script for stopped members that is the first to need their environment", function()
    local dir = project { ["c.lua"] = NODE, ["value.lua"] = "return 1" }
    local run, _, cluster = up(dir, "c.lua", "--members", "1")
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    for top, expected in pairs {
      ['assert(os.getenv "DATABASE_OF_MEMBERS")'] = "^0 .*does not load here",
      ['io.open("own"):read()'] = "^0 .*does not load here", ['require "own"'] = "^0 .*does not load here",
      ['assert(require("lunode.file").read "own")'] = "^0 .*does not load here",
      ['local lib = arg[0]:match ".*/" .. "lib"'] = "^0 .*does not load here",
      ['assert(require("lfs").attributes "own")'] = "^0 .*does not load here",
      ['assert(os.rename("own", "own"), "none")'] = "^0 .*does not load here",
      ['assert(package.searchpath("own", "./?.lua"))'] = "^0 .*does not load here",
      ['assert(arg[1] == "--listen")'] = "^0 .*does not load here", ["assert(#arg > 0)"] = "^0 .*does not load here",
      ["assert(pairs(arg)(arg))"] = "^0 .*does not load here",
      ['assert(require("lunode.store").open "own/cache")'] = "^0 .*does not load here",
      ['assert(require("lunode.http").listen("127.0.0.1:0", {}, { tls = { cert = "own.crt", key = "own.key" } }))'] =
        "^0 .*does not load here",
      ['require("lunode.task").run(function() end)'] = "^0 .*does not load here",
      ["table.insert(_G.package.searchers, 1, function() end)"] = "^0 ",
      ['assert(arg[0]:find "c.lua$")'] = "^0 ", ['require("lunode.http").lisen()'] = "^1 .*does not load",
    } do
      tmp.write(dir .. "/c.lua", top .. " " .. NODE)
      assert.matches(expected, run("deploy", "--dry-run", "c.lua", "cluster"))
    end
  end)

  it("writes to stopped members, although the script changes the working directory", function()
    local dir = project { ["c.lua"] = NODE, ["value.lua"] = "return 1" }
    local run, _, cluster = up(dir, "c.lua", "--members", "1")
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    tmp.write(dir .. "/c.lua", ('assert(require("lfs").chdir(%q)) %s'):format(tmp.dir(), NODE))
    assert.matches("^0 .*will start with that", run("deploy", "c.lua", "cluster"))
  end)

  it("leaves the files of stopped members to their owner, if root deploys", function()
    if require("lunode.posix").geteuid() ~= 0 then
      pending "only root can deploy to the members of another user"
    end
    local dir = project { ["c.lua"] = [[return require("lunode.node").define { name = "c", start = function(self)
      self:replicate { state = {}, apply = function() end }
    end }]] }
    local run, _, cluster = up(dir, "c.lua", "--members", "1")
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    data.sh("chown -R 65534 %s/cluster/n1", dir)
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
    data.sh('test -z "$(find %s/cluster/n1 -user 0)"', dir)
  end)

  it("accepts a worker of which only one copy can run", function()
    local dir = project {
      ["c.lua"] = [[return require("lunode.node").define { name = "c", start = function(self)
        local pool = require("lunode.workers").start "job"
        self:serve { get = function() return pool:call("get", {}) end }
      end }]],
      ["job.lua"] = ([[local port = assert(require("socket").bind("127.0.0.1", %d))
        return { get = function() return port and 1 end }]]):format(ports.free()),
    }
    local run, host = up(dir, "c.lua", "--members", "1")
    assert.equal("0 1\n", run("repl", "-e", ('peer("%s:7000", { timeout = 60 }):get()'):format(host)))
    assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
  end)

  it("accepts a script for stopped members, although its top level needs their working directory", function()
    local SCRIPT = [[local file = io.open "name" or %s
      return require("lunode.node").define { name = file and file:read() or "default", start = function(self)
        self:replicate { state = {}, apply = function() end }
      end }]]
    for fallback, expected in pairs { ["os.exit(7)"] = "does not load here", ["nil"] = "will offer" } do
      local dir = project { ["c.lua"] = SCRIPT:format(fallback), name = "c" }
      local run, _, cluster = up(dir, "c.lua", "--members", "1")
      assert.matches("^0 ", run("deploy", "c.lua", "cluster"))
      cluster:kill "TERM"
      cluster:wait()
      tmp.write(dir .. "/c.lua", "\n" .. SCRIPT:format(fallback))
      local code, out, err = lunode.run { cwd = tmp.dir(), seconds = 120, "deploy", dir .. "/c.lua", dir .. "/cluster" }
      assert.matches("^0 .*" .. expected, code .. " " .. out .. err)
    end
  end)

  it("reaches all groups of a sharded service, or none", function()
    local SERVICE = [[return require("lunode.service").define { name = "s", sharded = true, keys = { get = 1 },
      read = { get = function() return %d end }, serve = function(node) assert(node.id ~= %q, "not here") end }]]
    local dir = project { ["s.lua"] = SERVICE:format(1, "") }
    local run, host = up(dir, "s.lua", "--members", "1", "--groups", "2")
    local function values()
      return run("repl", "-e", ('p = peer("%s:7000") return p:get "a", p:get "b"'):format(host))
    end
    tmp.write(dir .. "/s.lua", SERVICE:format(2, "n2"))
    assert.matches("^1 .*the old code stays: the deploy of group g2 .*not here", run("deploy", "s.lua", "cluster"))
    assert.equal("0 1, 1\n", values())
    tmp.write(dir .. "/s.lua", SERVICE:format(3, ""))
    assert.matches("^1 .*no member of the group g2", run("deploy", "s.lua", "cluster/n1"))
    assert.matches("^0 .*n1, n2: changed", run("deploy", "s.lua", "cluster"))
    assert.equal("0 3, 3\n", values())
    assert.matches("^0 ", run("deploy", "--plain-files", "cluster"))
    tmp.write(dir .. "/s.lua", SERVICE:format(4, "n2"))
    assert.matches("^1 .*not here", run("reload", "cluster"))
    assert.equal("0 3, 3\n", values())
  end)

  it("names itself as the way out of a stuck migration, and works beside --watch", function()
    local SERVICE = [[return require("lunode.service").define { name = "s", %s
      write = { put = function(ctx) ctx.store:put("a", 1) return true end } }]]
    local dir = project {
      ["s.lua"] = SERVICE:format "", ["back.lua"] = SERVICE:format "version = 2,",
      ["stuck.lua"] = SERVICE:format 'version = 2, migrate_row = { [2] = function() error "odd" end },',
      ["next.lua"] = SERVICE:format "version = 3, migrate_row = { [2] = function() end },",
    }
    local run, host = up(dir, "s.lua", "--members", "1", "--", "--watch")
    assert.equal("0 true\n", run("repl", "-e", ('peer("%s:7000"):put()'):format(host)))
    assert.matches("^5 .*To roll back, deploy the old code with version 2", run("deploy", "stuck.lua", "cluster"))
    assert.matches("^1 .*migration", run("deploy", "next.lua", "cluster"))
    assert.matches("^0 .*gives up the migration to version 2", run("deploy", "back.lua", "cluster"))
    assert.matches("^0 .*version 3 runs", run("deploy", "next.lua", "cluster"))
  end)

  it("is what the status advises for a member that lacks the release, until its own files are the release", function()
    local dir = project {
      ["k.lua"] = 'require "m" require("lunode.file").read "a.txt"', ["m.lua"] = "", ["a.txt"] = "",
    }
    local run, _, cluster = up(dir, "--members", "2")
    assert.matches("^0 ", run("deploy", "k.lua", "cluster"))
    cluster:kill "TERM"
    cluster:wait()
    data.sh("cd %s && rm cluster/n2/releases && echo edited >a.txt", dir)
    cluster = lunode.start { cwd = dir, "up", "--", "--load", dir .. "/k.lua" }
    wait.till(function() return cluster:stdout():find "ready" end, 120)
    wait.till(function() return run("cluster", "status", "--data", "cluster"):find "run `lunode deploy` again" end, 120)
    tmp.write(dir .. "/a.txt", "")
    wait.till(function() return run("cluster", "status", "--data", "cluster"):find "code on n1, n2: release" end, 120)
  end)

  it("is like a reload, which returns a custom node to its old modules and settings if one member refuses", function()
    local SCRIPT = [[local value = require "value"
      return require("lunode.node").define { name = "c", settings = { rate = 1 }, start = function(self)
        assert(self.id ~= %q, "not here")
        self:serve { get = function() return value .. self.settings.rate .. require(("%%s"):format "late") end } end }]]
    local dir = project {
      ["c.lua"] = SCRIPT:format "", ["value.lua"] = "return 'a'", ["late.lua"] = "return '!'", conf = "--",
    }
    local run, host = up(dir, "c.lua", "--members", "2", "--", "--config", dir .. "/conf")
    local function values()
      return run("repl", "-e", ('return peer("%s:7000"):get(), peer("%s:7001"):get()'):format(host, host))
    end
    data.sh("cd %s && echo 'return 0' >value.lua && echo 'rate = 2' >conf", dir)
    assert.matches("^0 dry run", run("reload", "--dry-run", "cluster"))
    tmp.write(dir .. "/c.lua", SCRIPT:format "n2")
    assert.matches("^1 lunode: the old code stays: n2: .*not here", run("reload", "cluster"))
    assert.equal('0 "a1!", "a1!"\n', values())
    tmp.write(dir .. "/c.lua", SCRIPT:format "")
    assert.matches("^0 n1 runs the new code of c\nn2 runs", run("reload", "cluster"))
    assert.equal('0 "02!", "02!"\n', values())
  end)

  it("is like a reload, which replaces the commands of all kv members or of none", function()
    local SCRIPT = [[require("lunode.kv").command("VALUE", { arity = 1, run = function() return %d end })
      assert(%d ~= 2 or not REFUSES, "not here")]]
    local dir = project { ["k.lua"] = SCRIPT:format(1, 1) }
    local run = up(dir, "--members", "2", "--", "--load", dir .. "/k.lua")
    assert.matches("^0 ", run("attach", "cluster/n2", "-e", 'require("_G").REFUSES = true'))
    for _, case in ipairs { { 2, "^1 .*n2: .*not here", 1 }, { 3, "^0 n1 runs.*n2 runs", 3 } } do
      tmp.write(dir .. "/k.lua", SCRIPT:format(case[1], case[1]))
      assert.matches(case[2], run("reload", "cluster"))
      assert.equal(("0 %d\n"):format(case[3]), run("attach", "cluster/n1", "-e", 'command "VALUE"'))
    end
  end)
end)

describe("a member without a script", function()
  it("says at once why it has no release", function()
    local dir, closed = tmp.dir(), "127.0.0.1:" .. ports.free()
    local secret = "--cluster-secret=" .. ("s"):rep(32)
    local function group(url)
      return { "--cluster-init=n1=" .. closed, "--group=g2", "--topology=" .. url, secret }
    end
    for expected, words in pairs {
      ["only with a cluster secret"] = { "--join", closed },
      [closed .. " does not answer"] = { "--join", closed, secret },
      ["give the name of the deployment"] = group("http://" .. closed),
      ["etcd cannot be read"] = group("http://" .. closed .. "/bank"),
    } do
      local member = lunode.start {
        cwd = dir, "run", "app.lua", "--id=n1", "--cluster-listen", closed, table.unpack(words),
      }
      wait.till(function() return member:stderr():find "\n" end, 120)
      assert.matches(expected, member:stderr(), 1, true)
      member:kill "KILL"
    end
  end)
end)

describe("lunode reload", function()
  it("refuses users and settings with which a service would not start again", function()
    local dir = project {
      ["s.lua"] = 'return require("lunode.service").define { name = "s" }', conf = "--", password = "first",
      users = "user default on >first ~* +@all\n",
    }
    local node = lunode.start {
      cwd = dir, "run", "s.lua", "--listen=127.0.0.1:0", "--config=conf", "--requirepass-file=password",
      "--aclfile=users",
    }
    wait.till(function() return assert(node:is_alive(), node:stderr()) and node:stdout():find "listens" end, 120)
    wait.till(function() return lunode.run { cwd = dir, seconds = 120, "reload", "data" } == 0 end, 120)
    for _, case in ipairs {
      { "password", "second", "differs from requirepass" },
      { "conf", 'http_origins = "*"', "needs --http-listen" },
    } do
      tmp.write(dir .. "/" .. case[1], case[2])
      local code, _, err = lunode.run { cwd = dir, seconds = 120, "reload", "data" }
      assert.matches(case[3], err, 1, true)
      assert.equal(1, code)
    end
  end)
end)
