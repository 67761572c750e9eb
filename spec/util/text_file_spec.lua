local cluster_options = require "lunode.runtime.process.cluster_options"
local golden = require "lunode.test.golden"
local lunode = require "spec.support.lunode"
local sim = require "lunode.sim"
local text_file = require "lunode.util.text_file"
local tmp = require "lunode.test.tmp"

local MARK = "\xef\xbb\xbf"

local function utf16(text)
  return "\xff\xfe" .. text:gsub(".", "%0\0")
end

describe("a text file that somebody has saved", function()
  local path

  before_each(function()
    path = tmp.dir() .. "/file.lua"
  end)

  it("is read without its byte-order mark, and with one end of lines", function()
    tmp.write(path, MARK .. "a\r\n\r\nb\n")
    assert.equal("a\n\nb\n", text_file.read(path))
    assert.equal("", text_file.read(tmp.write(path, MARK)))
    assert.equal("", text_file.read(tmp.write(path, "")))
  end)

  it("is refused in another encoding than UTF-8, by its name", function()
    local files = {
      ["\xff\xfea\0=\0"] = "UTF-16", ["\xfe\xff\0a\0="] = "UTF-16", ["a\0=\0001\0"] = "UTF-16",
      ["\0a\0=\0001"] = "UTF-16", ["\xff\xfe\0\0a\0\0\0"] = "UTF-32", ["\0\0\xfe\xff\0\0\0a"] = "UTF-32",
    }
    for text, encoding in pairs(files) do
      tmp.write(path, text)
      local message = ("%s: the file is in %s; save it as UTF-8"):format(path, encoding)
      assert.same({ n = 2, nil, message }, table.pack(text_file.read(path)))
      assert.same({ n = 2, nil, message }, table.pack(text_file.load(path)))
    end
  end)

  it("is refused above its bound, or where it cannot be read", function()
    tmp.write(path, "12345")
    assert.equal("12345", text_file.read(path, 5))
    assert.equal(path .. ": longer than 4 bytes", select(2, text_file.read(path, 4)))
    assert.equal("/no/such: No such file or directory", select(2, text_file.read "/no/such"))
    assert.equal("/: Is a directory", select(2, text_file.read "/"))
  end)

  it("is loaded as the stock Lua loads it, a first line for the shell and bytecode included", function()
    local bytes = string.dump(load("return ...", "=x"))
    for _, text in ipairs { "#!/usr/bin/lunode\nreturn ...", "return ...", "#!/usr/bin/lunode\n" .. bytes, bytes } do
      assert.equal(7, text_file.load(tmp.write(path, text))(7))
      assert.equal(7, loadfile(path)(7))
    end
    tmp.write(path, MARK .. "#!/usr/bin/lunode\r\nerror 'here'")
    assert.equal(path .. ":2: here", select(2, pcall(text_file.load(path))))
    assert.equal(4, text_file.load(tmp.write(path, "return x"), "t", { x = 4 })())
  end)

  it("is what a golden text was, whatever ends its lines", function()
    golden("lines.txt", "one\ntwo\n")
  end)
end)

describe("the secret of a cluster", function()
  it("is the same however its file was saved", function()
    local dir, secret = tmp.dir(), "sixteen bytes or more"
    for _, text in ipairs { secret, secret .. "\n", MARK .. secret .. "\r\n" } do
      local path = tmp.write(dir .. "/secret", text)
      local member = { id = "n1", cluster_listen = "127.0.0.1:7001", cluster_secret_file = path }
      assert.equal(secret, cluster_options.read(member).secret)
    end
  end)
end)

describe("a script or module with a byte-order mark", function()
  local dir

  before_each(function()
    dir = tmp.dir()
    tmp.write(dir .. "/module.lua", MARK .. "return 'module'\r\n")
    tmp.write(dir .. "/main.lua", MARK .. "print((require 'module'))\r\n")
    tmp.write(dir .. "/other.lua", utf16 "return 1")
  end)

  local function check(options)
    options.cwd = dir
    assert.same({ 0, "module\n", "" }, { lunode.run(options) })
  end

  it("runs, evaluated from a file or a pipe, too", function()
    check { "run", "main.lua" }
    check { "run", "-", stdin = tmp.read(dir .. "/main.lua") }
    check { "repl", "main.lua", "-e", "" }
    check { "repl", "-f", "main.lua" }
    check { "repl", "-f", "-", stdin = tmp.read(dir .. "/main.lua") }
    check { "repl", stdin = tmp.read(dir .. "/main.lua") }
  end)

  it("runs in a simulated node", function()
    local world = sim.new()
    local node = world:node("n", tmp.write(dir .. "/node.lua", MARK .. "print 'node'\r\n"))
    world:run(1)
    assert.equal("node\n", node:output())
  end)

  it("is refused in UTF-16, by its name", function()
    for _, words in ipairs {
      { "run", "other.lua" }, { "repl", "-f", "other.lua" }, { "repl", stdin = utf16 "x = 1\n" },
      { "run", "-", stdin = "require 'other'" },
    } do
      words.cwd = dir
      local code, out, err = lunode.run(words)
      assert.same({ 1, "" }, { code, out })
      assert.matches("the file is in UTF%-16; save it as UTF%-8", err)
    end
  end)
end)
