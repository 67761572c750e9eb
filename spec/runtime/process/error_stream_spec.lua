-- The log on standard error, when its reader is slow or stuck.

local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local COUNT = 20000
local FLOOD = ([[
  for i = 1, %d do require("lunode.logger").info("%%d %%s", i, ("x"):rep(100)) end
  print(require("lunode.metrics").text():match "\nlunode_dropped_messages_total (%%d+)")
  error "fatal"]]):format(COUNT)

describe("standard error", function()
  for format, notice in pairs { text = "\nlunode: (%d+) messages were", json = '"message":"(%d+) messages were' } do
    it("counts the " .. format .. " messages that a stuck reader loses, and keeps the fatal one", function()
      local dir = tmp.dir()
      tmp.write(dir .. "/flood.lua", FLOOD)
      local _, out = process.run { "sh", "-c", [[mkfifo pipe && exec 3<>pipe 4<pipe || exit
        "$0" run --log-format "$1" flood.lua 2>&3; echo "exit $?"; exec 3>&-; cat <&4]], lunode.bin, format, cwd = dir }
      local dropped = tonumber(out:match "^(%d+)\nexit 1\n")
      assert.is_true(dropped > COUNT // 2)
      assert.equal(COUNT, select(2, out:gsub("%d x+", "")) + out:match(notice))
      local start = format == "json" and '{"level":"error","message":"' or "lunode: "
      assert.matches(COUNT .. " x+[^\n]*\n" .. start .. "flood.lua:3: fatal", out)
    end)
  end

  it("loses nothing to a reader that pauses between its reads", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/flood.lua", (FLOOD:gsub(COUNT, 4000)))
    local _, out = process.run { "sh", "-c", [["$0" run flood.lua 2>&1 >dropped | perl -e '
      for (1 .. 4) { sysread STDIN, $bytes, 100; select undef, undef, undef, 0.2 } 1 while <STDIN>'
      cat dropped]], lunode.bin, cwd = dir }
    assert.equal("0\n", out)
  end)

  it("does not wait for a terminal that nobody reads", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/flood.lua", FLOOD)
    local _, out = process.run { "sh", "-c", [[mkfifo pipe dropped && exec 3<>pipe 4<pipe || exit
      script -qc "timeout -s KILL 60 '$0' run flood.lua >dropped" /dev/null >&3 </dev/null &
      head -n 1 dropped; exec 3>&-; cat <&4]], lunode.bin, cwd = dir }
    assert.is_true(tonumber(out:match "^%d+") > COUNT // 2)
    assert.matches("flood.lua:3: fatal", out)
  end)

  it("leaves the fatal message in a socket that nobody reads", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/flood.lua", FLOOD)
    local _, out = process.run { "perl", "-MSocket", "-e", [[socketpair(R, W, AF_UNIX, SOCK_STREAM, 0) or die;
      open STDERR, ">&W"; system @ARGV; shutdown W, 1; print <R>]], lunode.bin, "run", "flood.lua", cwd = dir }
    assert.matches(COUNT .. " x+\nlunode: flood.lua:3: fatal", out:sub(-8192))
  end)

  it("keeps the order of the messages that wait for a reader", function()
    local dir = tmp.dir()
    tmp.write(dir .. "/flood.lua", (FLOOD:gsub(COUNT, 1500)))
    local _, out = process.run { "sh", "-c", [[mkfifo pipe && exec 3<>pipe 4<pipe || exit
      "$0" run flood.lua 2>&3; exec 3>&-; cat <&4]], lunode.bin, cwd = dir }
    local count = 0
    for number in out:gmatch "info (%d+) x" do
      count = count + 1
      assert.equal(count, tonumber(number))
    end
    assert.equal(1500, count)
  end)
end)
