-- lunode.batch: what is packed comes out again, and nothing else.

local batch = require "lunode.batch"

local function read_all(bytes)
  local list, position = {}, 1
  while true do
    local words = table.pack(batch.next(bytes, position))
    if words[1] == nil then
      return list, words[2], words[3]
    end
    position = table.remove(words, 1)
    words.n = nil
    list[#list + 1] = words
  end
end

describe("a batch", function()
  it("gives its commands back in order", function()
    local b = batch.new()
    b:add("SET", "key", "")
    b:add_list("DEL", { "a", "b\0c" })
    b:add("FLUSHALL")
    assert.equal(3, b:commands())
    local bytes = b:take("head")
    assert.equal("head", bytes:sub(1, 4))
    assert.same({ { "SET", "key", "" }, { "DEL", "a", "b\0c" }, { "FLUSHALL" } }, read_all(bytes:sub(5)))
  end)

  it("is empty once it was taken", function()
    local b = batch.new()
    b:add("PING")
    b:take()
    assert.equal(0, b:bytes())
    assert.equal(0, b:commands())
    assert.equal("", b:take())
  end)

  it("tells its size with each command, and takes the last one back", function()
    local b = batch.new()
    local one = b:add("SET", "a", "1")
    assert.equal(one, b:bytes())
    assert.is_true(b:add("SET", "a", "2") > one)
    b:undo()
    assert.equal(one, b:bytes())
    assert.error_matches(function()
      b:undo()
    end, "nothing to undo")
    assert.same({ { "SET", "a", "1" } }, read_all(b:take()))
  end)

  it("gives the arguments of a command of more than 4096 words as a list", function()
    local args = {}
    for i = 1, 5000 do
      args[i] = tostring(i)
    end
    local b = batch.new()
    b:add_list("DEL", args)
    local position, name, list = batch.next(b:take())
    assert.is_number(position)
    assert.equal("DEL", name)
    assert.same(args, list)
  end)

  it("takes a list for the words in it", function()
    local b, plain = batch.new(), batch.new()
    plain:add("MSET", "a", "1", "b", "2", "c")
    b:add("MSET", { "a", "1" }, "b", {}, { "2", "c" })
    assert.equal(plain:take(), b:take())
    local many = {}
    for i = 1, 1000 do
      many[i] = tostring(i)
    end
    plain:add_list("DEL", many)
    b:add("DEL", many)
    assert.equal(plain:take(), b:take())
  end)

  it("refuses what are no strings, and stays as it was", function()
    local b = batch.new()
    b:add("GET", "a")
    local before = b:bytes()
    assert.error_matches(function()
      b:add("SET", "a", 1)
    end, "string expected, got number")
    assert.error_matches(function()
      b:add_list("DEL", { "a", {} })
    end, "a list of strings expected")
    assert.error_matches(function()
      b:add("SET", "a", { "b", 1 })
    end, "a list of strings expected")
    assert.error_matches(function()
      b:add()
    end, "a command has a name")
    assert.equal(before, b:bytes())
    b:add("GET", "b")
    assert.equal(2, b:commands())
    b:undo()
    assert.equal(before, b:bytes())
    local position, _, word = batch.next(b:take())
    assert.equal("a", word)
    assert.equal(before + 1, position)
  end)

  it("runs short commands until its limit, an error, or a command that is not short", function()
    local resp, b = require "lunode.resp", batch.new()
    local names, view = resp.names(), nil
    names:bind("echo", "echo", 1, 1, true)
    names:bind("count", "count", 0, 9, "list")
    local function handler(name, a)
      view = a
      return name == "count" and resp.count(a) or resp.words(a) ~= "raise" and a or error("raised", 0)
    end
    local function run(bytes, position, limit)
      return batch.run(bytes, position, limit, 2, { names = names, handler = handler, on_error = string.upper })
    end
    for _, words in ipairs {
      { "echo", "a" }, { "count", "1", "2", "3", "4" }, { "echo", "raise" }, { "echo", "b" }, { "echo", "c", "d" },
    } do
      b:add(table.unpack(words))
    end
    local bytes = b:take()
    assert.same({ 9, 1, "$1\r\na\r\n", false }, { run(bytes, 1, 1) })
    assert.has_error(function() resp.words(view) end)
    local results = { run(bytes, 1, 9) }
    assert.same({ 3, "$1\r\na\r\n:4\r\n", true, "RAISED" }, { table.unpack(results, 2) })
    assert.same({ results[1] + 8, 1, "$1\r\nb\r\n", false }, { run(bytes, results[1], 9) })
    for cut = 0, 7 do
      assert.same({ 1, 0, "", false }, { run(bytes:sub(1, cut), 1, 9) })
    end
  end)

  it("nests commands in a list, and runs the short ones with their positions", function()
    local resp = require "lunode.resp"
    local names, list = resp.names(), {}
    names:bind("echo", "echo", 0, 9, "list")
    assert.equal(6 + 4 * 16, batch.nest(list, "echo", "a", "b", nil))
    assert.equal(5 + 3 * 16, batch.nest(list, "ECHO", { "c" }))
    assert.same({ "3", "echo", "a", "b", "2", "ECHO", "c" }, list)
    batch.nest(list, "echo", ("x"):rep(1 << 16))
    local options = { names = names, on_error = tostring, handler = function(position, _, args)
      return position .. table.concat { resp.words(args) }
    end }
    assert.same({ 8, 2, "$3\r\n1ab\r\n$2\r\n5c\r\n", false }, { batch.run(list, 1, 9, 2, options) })
    for _, count in ipairs { "0", "-1", "3", "x", "9223372036854775807" } do
      assert.equal(0, (select(2, batch.run({ count, "echo", "a" }, 1, 9, 2, options))))
    end
  end)

  it("refuses malformed bytes", function()
    local b = batch.new()
    b:add("SET", "key", "value")
    local bytes = b:take()
    for cut = 1, #bytes - 1 do
      local list, err, code = read_all(bytes:sub(1, cut))
      assert.same({}, list)
      assert.equal("a batch of commands is malformed", err)
      assert.equal("EPROTO", code)
    end
    assert.error_matches(function()
      batch.next(bytes, #bytes + 2)
    end, "outside of the batch")
  end)
end)
