-- lunode.process: programs of this machine, and functions in their place in a simulated world.

local process = require "lunode.process"
local sim = require "lunode.sim"
local tmp = require "lunode.test.tmp"

-- What the simulated node has for the programs that the specs run.
local PROGRAMS = {
  cat = function(_, input) return input end,
  echo = function(words) return table.concat(words, " ", 2) .. "\n" end,
  ls = function() return "", 2, "ls: no such file\n" end,
  sleep = function(words) return "", 0, "", tonumber(words[2]) end,
}

-- Runs fn(process) as a task in both worlds.
local function in_both(what, fn)
  it(what .. " (real)", function()
    fn(process)
  end)
  it(what .. " (simulated)", function()
    local world, ended = sim.new { seed = 1 }, false
    world:node("n", function()
      require("lunode.task").spawn(function()
        fn(require "lunode.process")
        ended = true
      end)
    end, {}, { programs = PROGRAMS })
    assert.is_true(world:run_until(function() return ended end, 100))
  end)
end

describe("a program", function()
  in_both("gives its output and its exit code", function(door)
    assert.same({ code = 0, output = "a  b *\n", errors = "" }, door.run { "echo", "a  b", "*" })
    assert.same({ code = 0, output = "one\0two", errors = "" }, door.run { "cat", input = "one\0two" })
    local result = door.run { "ls", "/none/of/that/name" }
    assert.equal(2, result.code)
    assert.is_truthy(result.errors:find "^ls: ")
  end)

  in_both("takes its input from a function", function(door)
    local chunk = ("0123456789"):rep(20000)
    local result = door.run { "cat", input = function(write)
      for _ = 1, 3 do
        write(chunk)
      end
      write ""
    end }
    assert.is_true(result.output == chunk:rep(3))
    assert.error_matches(function() door.run { "cat", input = 1 } end, "must be a string or a function")
  end)

  in_both("is killed if the function that writes its input fails", function(door)
    local function input(write)
      write "a part"
      error("the upload broke off", 0)
    end
    assert.has_error(function() door.run { "cat", input = input } end, "the upload broke off")
    assert.has_error(function()
      for _ in door.start({ "cat", input = input }):chunks() do end
    end, "the upload broke off")
  end)

  it("holds up the function that writes its input, and ends it when it stops reading", function()
    local chunk, written = ("x"):rep(65536), 0
    local result = process.run { "head", "-c", "3", input = function(write)
      while true do
        write(chunk)
        written = written + 1
      end
    end }
    assert.same({ code = 0, output = "xxx", errors = "" }, result)
    assert.is_true(written < 20)
  end)

  in_both("that is not there is told so", function(door)
    assert.same({ nil, "cannot start no-such-program: No such file or directory", "ENOENT" },
      { door.run { "no-such-program" } })
  end)

  in_both("that is killed does not end its chunks as if they were complete", function(door)
    local function read_all(program)
      local pieces = {}
      for piece in program:chunks() do
        pieces[#pieces + 1] = piece
      end
      return table.concat(pieces)
    end
    assert.equal("a\n", read_all(door.start { "echo", "a" }))
    assert.equal("", read_all(door.start { "ls", "/none/of/that/name" }))
    assert.error_matches(function() read_all(door.start { "sleep", "60", timeout = 0.05 }) end, "incomplete: it timed")
    local killed = door.start { "sleep", "60" }
    killed:kill()
    assert.error_matches(function() read_all(killed) end, "incomplete: it was terminated by SIGTERM")
  end)

  in_both("is ended when its time is over", function(door)
    assert.same({ nil, "sleep: it timed out and was killed", "ETIMEDOUT" },
      { door.run { "sleep", "60", timeout = 0.05 } })
  end)

  in_both("is ended by who has started it", function(door)
    local running = door.start { "sleep", "60" }
    running:kill()
    assert.same({ nil, "it was terminated by SIGTERM", "EINTR" }, { running:wait() })
  end)

  in_both("is ended with its block, and a later wait returns", function(door)
    local running = door.start { "sleep", "60" }
    do
      local held <close> = running -- luacheck: ignore 211
    end
    assert.same({ nil, "it was terminated by SIGKILL", "EINTR" }, { running:wait() })
  end)

  in_both("is refused if the system would receive other strings than were given", function(door)
    for message, command in pairs {
      ["an argument must not contain a NUL byte"] = { "echo", "a\0b" },
      ["an argument must be a string"] = { "echo", 1 },
      ["dir must not contain a NUL byte"] = { "echo", dir = "/\0tmp" },
      ["the variable A must not contain a NUL byte"] = { "echo", env = { A = "\0" } },
      ["env maps names to values"] = { "echo", env = { "A=1" } },
    } do
      local ok, err = pcall(door.run, command)
      assert.is_truthy(not ok and err:find(message, 1, true), message)
    end
  end)

  it("times out although nobody reads its output", function()
    local running <close> = process.start { "yes", timeout = 0.1 }
    assert.equal("ETIMEDOUT", select(3, running:wait()))
  end)

  it("times out although a descendant in another process group holds its output", function()
    local running <close> = process.start { "sh", "-c", "setsid sh -c 'echo $$; exec sleep 60' & wait", timeout = 0.3 }
    local pid = (running:read() or ""):match "%d+"
    local _, err = require("lunode.task").with_timeout(30, running.wait, running)
    process.run { "sh", "-c", "kill " .. (pid or "") }
    assert.equal("it timed out and was killed", err)
  end)

  it("is found in the PATH that it is given, relative to its directory", function()
    local dir = tmp.dir()
    local script = "mkdir a b; touch a/mine; printf '#!/bin/sh\\necho found' >b/mine; chmod +x b/mine"
    assert.equal(0, process.run({ "sh", "-ec", script, dir = dir }).code)
    assert.equal("found\n", process.run({ "mine", env = { PATH = dir .. "/b" } }).output)
    assert.equal("found\n", process.run({ "mine", dir = dir, env = { PATH = "none:a:b" } }).output)
    assert.equal("found\n", process.run({ "b/mine", dir = dir }).output)
    assert.equal("EACCES", select(3, process.run { "mine", dir = dir, env = { PATH = "a" } }))
    assert.equal("ENOENT", select(3, process.run { "ls", env = { PATH = dir } }))
  end)

  it("names a directory that is missing", function()
    assert.same({ nil, "cannot start ls: cannot enter the directory /no/dir: No such file or directory", "ENOENT" },
      { process.run { "ls", dir = "/no/dir" } })
  end)

  it("waits while nobody reads its output, and is ended with its block", function()
    do
      local running <close> = process.start { "sh", "-c", "while :; do echo line; done" }
      assert.is_truthy(running:read():find "^line\n")
    end
    local result, _, code = process.run { "sh", "-c", "while :; do echo line; done", max_output = 100000 }
    assert.same({ nil, "EMSGSIZE" }, { result, code })
  end)

  it("takes a long input, and gives a long output", function()
    local text = ("x"):rep(3000000)
    assert.equal(text, process.run({ "cat", input = text }).output)
    assert.equal("", process.run({ "true", input = text }).output) -- it does not want it
  end)

  it("has the directory and the variables that it is given, beside our own", function()
    local dir = tmp.dir()
    local result = process.run { "sh", "-c", 'pwd; echo "$NAME"; test -n "$PATH"', dir = dir, env = { NAME = "a b" } }
    assert.same({ code = 0, output = dir .. "\na b\n", errors = "" }, result)
  end)

  it("is ended with all that it has started", function()
    local result, _, code = process.run { "sh", "-c", "sleep 60 & sleep 60", timeout = 0.05 }
    assert.same({ nil, "ETIMEDOUT" }, { result, code })
  end)
end)
