-- Generated sequences of socket calls give the same results on lunode.openresty as in nginx, and on lunode.socket as on
-- stock LuaSocket. LUNODE_FULL=1 runs ten times as many.

local http = require "lunode.http"
local nginx = require "spec.support.nginx"
local process = require "lunode.test.process"
local programs = require "spec.socket.comparison.programs"
local server = require "spec.socket.comparison.server"
local tmp = require "lunode.test.tmp"

local SEEDS = os.getenv "LUNODE_FULL" and 1500 or 150
local TIMEOUT = 280 -- seconds
local RUN = 'dofile("spec/socket/comparison/runner.lua").run'

-- Each side has a server of its own, which counts its connections.
local function write_input(kind)
  local input = { server = server.start(), programs = {} }
  for seed = 1, SEEDS do
    input.programs[seed] = programs.draw(kind, seed)
  end
  return tmp.write(tmp.dir() .. "/input.lua", "return " .. programs.source(input))
end

local function output_of(words, script)
  table.insert(words, tmp.write(tmp.dir() .. "/main.lua", script))
  local child = process.start(words)
  assert.equal(0, child:wait(TIMEOUT), child:stderr())
  return child:stdout()
end

local function in_lunode(module, kind, new_socket)
  local script = 'require(%q).install() require("lunode.task").run(function() io.write(%s(%q, %s, %q)) end)'
  return output_of({ process.executable(), "run" }, script:format(module, RUN, kind, new_socket, write_input(kind)))
end

local function split(text, separator)
  local parts = {}
  for part in text:gmatch("(.-)" .. separator) do
    parts[#parts + 1] = part
  end
  return parts
end

-- Returns the steps up to the first one whose results differ.
local function first_difference(expected, actual)
  local theirs, ours = split(expected .. "\n", "\n"), split(actual .. "\n", "\n")
  for i, line in ipairs(theirs) do
    if line ~= ours[i] then
      return ("%s\nexpected: %s\nactual:   %s"):format(table.concat(theirs, "\n", 1, i - 1), line, ours[i])
    end
  end
end

local function compare(expected, actual)
  local theirs, ours, reports = split(expected, "\n\n"), split(actual, "\n\n"), {}
  assert.same({ SEEDS, SEEDS }, { #theirs, #ours })
  for seed = 1, SEEDS do
    local difference = first_difference(theirs[seed], ours[seed])
    reports[#reports + 1] = difference and ("seed %d:\n%s"):format(seed, difference)
  end
  if reports[1] then
    table.sort(reports, function(a, b) return #a < #b end)
    local shortest = table.concat(reports, "\n\n", 1, math.min(#reports, 8))
    error(("%d of %d programs differ. The shortest are:\n%s"):format(#reports, SEEDS, shortest), 0)
  end
  for _, result in ipairs { 'nil, "timeout", "', 'nil, "closed", "', 'nil, "connection refused"', "raised" } do
    assert.matches("-> " .. result, expected, 1, true)
  end
end

describe("generated programs get the same results", function()
  it("on lunode.openresty as in nginx", function()
    local url = nginx.start(('ngx.print(%s("cosocket", ngx.socket.tcp, %q))'):format(RUN, write_input "cosocket"))
    local expected = assert(http.get(url, { timeout = TIMEOUT })).body
    compare(expected, in_lunode("lunode.openresty", "cosocket", "ngx.socket.tcp"))
  end)

  it("on lunode.socket as on LuaSocket", function()
    local script = ('io.write(%s("luasocket", require("socket").tcp, %q))'):format(RUN, write_input "luasocket")
    compare(output_of({ "lua5.4" }, script), in_lunode("lunode.socket", "luasocket", 'require("socket").tcp'))
  end)
end)
