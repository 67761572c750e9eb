local fs = require "lunode.util.fs"
local posix = require "lunode.posix"
local tmp = require "lunode.test.tmp"

describe("file operations", function()
  local dir, outside
  before_each(function()
    dir, outside = tmp.dir(), tmp.dir()
    assert(fs.make_directories(dir .. "/a//b/", fs.PRIVATE))
    tmp.write(dir .. "/a/b/-it's\n", "text")
    tmp.write(outside .. "/kept", "kept")
    assert(posix.symlink(outside, dir .. "/a/link"))
  end)

  it("remove a read-only tree, and nothing that its links lead to", function()
    assert(posix.chmod(dir .. "/a/b", 0))
    assert(posix.remove_tree(dir .. "/a"))
    assert.same({}, (fs.names(dir)))
    assert.same({ "kept" }, (fs.names(outside)))
  end)

  it("create directories that may exist, but not in place of a file", function()
    assert.equal(fs.PRIVATE, posix.stat(dir .. "/a/b").mode)
    assert(fs.make_directories(dir .. "/a/link"))
    assert.matches("kept: File exists", select(2, fs.make_directories(outside .. "/kept")))
    assert.matches("Not a directory", select(2, fs.make_directories(outside .. "/kept/x/y")))
  end)

  it("list a tree in order, up to a limit, without following its links", function()
    for name in ("qmzcx"):gmatch "." do
      tmp.write(outside .. "/" .. name, "")
    end
    assert.same({ "c", "kept", "m", "q", "x", "z" }, (fs.names(outside)))
    assert.same({ outside .. "/c", outside .. "/kept" }, (fs.files_under(outside, 2)))
    assert.same({ dir .. "/a/b/-it's\n", dir .. "/a/link" }, (fs.files_under(dir, 10)))
    assert.matches("No such file", select(2, fs.files_under(dir .. "/missing", 10)))
  end)

  it("copy a file, and report a copy that fails", function()
    assert(fs.copy(outside .. "/kept", dir .. "/copy"))
    assert.equal("kept", (tmp.read(dir .. "/copy")))
    assert.matches("missing: No such file", select(2, fs.copy(dir .. "/missing", dir .. "/copy")))
    assert.matches("missing/copy: No such file", select(2, fs.copy(outside .. "/kept", dir .. "/missing/copy")))
    assert.matches("No space left", select(2, fs.copy(outside .. "/kept", "/dev/full")))
    assert.matches("Is a directory", select(2, fs.copy(outside, dir .. "/copy")))
  end)

  it("refuse a path that the kernel would cut", function()
    assert.error_matches(function() posix.remove_tree(dir .. "\0/a") end, "NUL byte")
  end)
end)
