-- The copy of a script from which a deploy learns its version and its workers.

local preview = require "lunode.node.custom.preview"

local WORKER = 'require("lunode.workers").start "job"'

local function find_certain(start, known, top)
  local text = ("%s return { start = function(self) %s end }"):format(top or "", start)
  local code = {
    file = "app.lua", sources = { text }, texts = {}, find = function() end, package = { path = "" }, base_path = "",
  }
  local version, pools = preview.find_certain(code, known or { id = "n1" })
  return version, pools
end

describe("the preview of start", function()
  it("soon leaves a loop over a stand-in, whose passes may get slower and slower", function()
    for _, iterator in ipairs { 'io.lines "page"', "ipairs(self.store:keys())" } do
      local passes = {}
      find_certain(("for _ in %s do table.insert(self.passes, true) end"):format(iterator), { passes = passes })
      assert.is_true(#passes > 0 and #passes <= 5000)
    end
  end)

  it("leaves a long loop, whatever the length of its body", function()
    for length = 0, 7 do
      local loop = "local passes = 0 while passes < 1e6 do passes = passes + 1 %s end self:replicate {}"
      assert.is_nil((find_certain(loop:format(("local _ = 1 "):rep(length)))))
    end
  end)

  it("is not certain of a worker after code that only the real script runs", function()
    for _, top in ipairs { 'pcall(dofile, "site.lua")', 'pcall(loadfile, "site.lua")', 'load "URL = 1"()' } do
      assert.same({}, select(2, find_certain(WORKER, nil, top .. "\n")))
    end
  end)

  it("does not change the metatable of the process's strings", function()
    local metatable = getmetatable ""
    finally(function() metatable.__shl = nil end)
    assert.equal(2, (find_certain 'getmetatable("").__shl = print self:replicate { version = 2 }'))
    assert.is_nil(metatable.__shl)
  end)

  it("is not certain of a worker that starts only if an optional module is installed", function()
    assert.same({}, select(2, find_certain(('if pcall(require, "absent") then %s end'):format(WORKER))))
    assert.equal(1, #select(2, find_certain('pcall(require, "absent") ' .. WORKER)))
    assert.equal(1, #select(2, find_certain('require "absent" ' .. WORKER)))
  end)

  it("is not certain of a worker that a configuration may turn off, if a C module has parsed that", function()
    local top = 'local config = require("cjson").decode "{}"'
    assert.same({}, select(2, find_certain(("if config.on then %s end"):format(WORKER), nil, top)))
    assert.equal(1, #select(2, find_certain("print(config.db.host) " .. WORKER, nil, top)))
  end)

  it("is not certain of anything after a decision that a stand-in may have made", function()
    local top = 'local config = require("cjson").decode "{}"\n'
    for _, start in ipairs {
      'if config.mail ~= "off" then\n%s\nend', "for _ in pairs(config) do\nreturn\nend\n%s",
      "local count = #config\n%s", "local text = tostring(config)\n%s",
    } do
      assert.same({ nil, {} }, { find_certain(start:format(WORKER .. " self:replicate { version = n }"), nil, top) })
    end
    assert.same({}, select(2, find_certain(("if not self.state.is_indexed then\n%s\nend"):format(WORKER))))
  end)

  it("is certain after decisions that precede the use of any stand-in", function()
    local version, pools = find_certain(('if self.id then\nprint "x"\n%s self:replicate {}\nend'):format(WORKER))
    assert.same({ 1, 1 }, { version, #pools })
  end)

  it("does not take a version that is converted from a stand-in for an omitted one", function()
    for _, convert in ipairs { "tonumber", "math.tointeger" } do
      assert.is_nil((find_certain(("self:replicate { version = %s(io.read()) }"):format(convert))))
      assert.equal(2, (find_certain(("self:replicate { version = %s(2.0) }"):format(convert))))
    end
    assert.is_nil((find_certain "self:replicate { version = ({ new = 2 })[io.read()] }"))
    assert.equal(1, (find_certain "local machine = {} io.read() self:replicate(machine)"))
  end)

  it("is certain of a numeral as the version, unless there is another machine", function()
    local start = 'if self.store:get "x" then self:replicate { version = 2 } %s end'
    assert.equal(2, (find_certain(start:format "")))
    assert.is_nil((find_certain(start:format "else self:replicate { version = 3 }")))
  end)

  it("is not certain of a worker whose settings get a stand-in after its start", function()
    local start = 'local settings = {} require("lunode.workers").start("job", { settings = settings }) settings.a = %s'
    assert.equal(1, #select(2, find_certain(start:format "1")))
    assert.same({}, select(2, find_certain(start:format 'require("lunode.crypto").hex "a"')))
    assert.same({}, select(2, find_certain(start:format '1 require("lunode.collections").merge(settings, { b = 2 })')))
    assert.same({}, select(2, find_certain(start:format "arg")))
  end)

  it("is not certain of a worker whose settings may be computed from a stand-in", function()
    local start = '%s require("lunode.workers").start("job", { settings = { port = port } })'
    assert.equal(1, #select(2, find_certain(start:format "local port = 1")))
    assert.same({}, select(2, find_certain(start:format 'local host, port = self.address:match "(.*):(.*)"')))
  end)

  it("is not certain of a worker whose file may be written after its pool has started", function()
    for _, rest in ipairs {
      "%s", 'if not self.store:get "written" then\n%s\nend', 'dofile "write.lua"',
      'require("lunode.loop").defer(function() %s end)',
      'local deadline = require("lunode.loop").now() + 5\n%s',
    } do
      assert.same({}, select(2, find_certain(WORKER .. "\n" .. rest:format 'io.open("job.conf", "w"):close()')), rest)
    end
  end)

  it("is not certain of a worker after a module that only the real require finds", function()
    for _, top in ipairs { "package.loaded.config = {}", "package.preload.config = function() PORT = 1 end" } do
      assert.same({}, select(2, find_certain(WORKER, nil, top)))
    end
    assert.equal(1, #select(2, find_certain(WORKER, nil, 'package.path = "lib/?.lua;" .. package.path')))
  end)

  it("is not certain of a worker that a task may prepare", function()
    assert.equal(1, #select(2, find_certain(WORKER)))
    assert.same({}, select(2, find_certain('require("lunode.task").spawn(function() end) ' .. WORKER)))
  end)
end)
