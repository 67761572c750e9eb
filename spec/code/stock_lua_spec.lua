-- Runs small programs as modules of stock Lua and of every kind of script, and compares their results.

local fs = require "lunode.util.fs"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local programs = require "spec.code.stock_lua_programs"
local tmp = require "lunode.test.tmp"

-- The accepted differences, which are the table in the manual. `names` are patterns for programs, and `places` for the
-- context and the directory in which they run.
local DIFFERENCES = {
  { names = { "^raw .* in a module", "^raw _G with", "^raw _ENV in another", "^an heir of _G" },
    places = { "node beside", "simulation beside" },
    text = "In a custom node's script and the modules beside it, `_ENV` is not `_G`, and new globals are not in `_G`",
    reason = "Those globals end with their version, and `_G` outlives a reload" },
  { names = { "^a global changed by load", "^raw _ENV in another", "^io" }, places = { "service beside" },
    text = "A service's script and the modules beside it have a copy of the globals, which other code cannot change. "
      .. "They lack `io` and most of `os`. After `service.allow_io()`, `io` works outside of operations",
    reason = "An operation must not block its member, or keep state outside of the store" },
  { names = { "^an undeclared global" }, places = { "node", "service", "worker", "simulation" },
    text = "A strict `_G` refuses no assignment, except in kv",
    reason = "It does not see the declarations of the script, and it outlives a reload" },
  { names = { "^io" }, places = { "simulation" },
    text = "`io.open` of a simulated node finds only the node's own files", reason = "A run depends only on its seed" },
  { names = { "^shared" }, places = { "" },
    text = "`require` and `package` are not those of `_G`, and `rawget` does not see into `package.loaded`",
    reason = "Each version has its own modules, and two versions can run at once" },
  { names = { "^results of require" }, places = { "node", "service", "worker", "simulation" },
    text = "`require` has one result, except in kv", reason = 'A second one would lengthen `{ require "a" }`' },
  { names = { "^a module that is false" }, places = { "" },
    text = "A module that returns `false` runs only once", reason = "Its effects would repeat at each `require`" },
  { names = { "^an empty path" }, places = { "beside" },
    text = "The usual directories are searched even if `package.path` lacks them",
    reason = "A script that replaces the path still finds its modules" },
  { names = { "^message" }, places = { "" },
    text = "The errors of a missing or malformed module have other wording",
    reason = "A module may come from a release or from the log, and not from a file" },
}

local SCRIPT = [[
package.path = "lib/?.lua;lib/?/init.lua;" .. package.path
OF_SCRIPT = 1
local lines = {}
for number = 1, COUNT do
  local ok, values = pcall(require, "p" .. number .. "_")
  values = ok and values or table.pack("error", values)
  for i = 1, values.n do
    local is_plain = type(values[i]) ~= "table" and type(values[i]) ~= "function"
    values[i] = is_plain and tostring(values[i]):gsub("%s", " ") or type(values[i])
  end
  lines[#lines + 1] = ("result %d: %s\n"):format(number, table.concat(values, ", "))
end
local results = table.concat(lines)
]]
local EXIT = 'print(results) error "finished"\n'
local NODE = 'return require("lunode.node").define { name = "app", start = function() %s end }'

local CONTEXTS = {
  { name = "node", ending = EXIT .. NODE:format "" },
  { name = "service", ending = EXIT .. 'return require("lunode.service").define { name = "app" }' },
  { name = "kv", ending = EXIT, words = { "kv", "--load", "app.lua" } },
  { name = "worker", ending = "return { get = function() return results end }", main = NODE:format [[
    local pool = require("lunode.workers").start("app", { count = 1 })
    require("lunode.task").spawn(function() print(pool:call("get")) os.exit() end)]] },
  { name = "simulation", ending = "print(results)" .. NODE:format "", main = [[
    local world = require("lunode.sim").new { seed = 1 }
    pcall(function() world:cluster("app.lua", 1) world:run(0.1) end)
    print(world:get("n1"):output())]] },
}

local function install(dir, cases, program, place, comment)
  local prefix, home = ("p%d_"):format(#cases + 1), place == "lib" and "lib/" or ""
  local function write(name, text)
    local path = ("%s/%s%s.lua"):format(dir, home, name:gsub("%$", prefix))
    assert(fs.make_directories(path:match "^(.*)/"))
    tmp.write(path, text:gsub("%$", prefix):gsub("DIR/", home) .. "\n" .. comment)
  end
  write("$", ("return table.pack((function(...) %s end)(...))"):format(program.body))
  for name, text in pairs(program.modules) do
    write(name:find "^lunode/" and name:gsub("/", "/$") or "$" .. name, text)
  end
  cases[#cases + 1] = { name = program.name, place = place }
end

local function find_difference(case, context)
  for _, difference in ipairs(DIFFERENCES) do
    for _, name in ipairs(difference.names) do
      for _, place in ipairs(case.name:find(name) and difference.places or {}) do
        if (context.name .. " " .. case.place):find(place) then
          return difference
        end
      end
    end
  end
end

describe("a module", function()
  it("has the results of stock Lua in every kind of script, but for the differences in the manual", function()
    local dir, cases = tmp.dir(), {}
    for _, program in ipairs(programs) do
      for _, place in ipairs { "beside", "lib" } do
        install(dir, cases, program, place, "")
        if not program.body:find "_ENV" then
          install(dir, cases, program, place, "-- local _ENV = _G")
        end
      end
    end
    for _, program in ipairs(programs.last) do
      install(dir, cases, program, "lib", "")
    end

    local function results_of(context)
      tmp.write(dir .. "/app.lua", SCRIPT:gsub("COUNT", #cases) .. context.ending)
      tmp.write(dir .. "/main.lua", context.main or "")
      local words = context.words or { "run", context.main and "main.lua" or "app.lua" }
      local options = { cwd = dir, seconds = 240, table.unpack(words) }
      table.move({ "--listen", "127.0.0.1:0", "--data", context.name }, 1, 4, #words + 1, options)
      local _, out, err = (context.run or lunode.run)(options)
      local results = {}
      for number, result in out:gmatch "result (%d+): ([^\n]*)" do
        results[tonumber(number)] = result
      end
      assert.equal(#cases, #results, err .. out:sub(1, 1000))
      return results
    end

    local expected = results_of {
      name = "lua", ending = "print(results)", words = { "lua5.4", "app.lua" }, run = process.run,
    }
    local wrong, needed = {}, {}
    for _, context in ipairs(CONTEXTS) do
      for number, result in ipairs(results_of(context)) do
        local case = cases[number]
        assert.not_matches("^error,", expected[number], case.name)
        local difference = result ~= expected[number] and find_difference(case, context)
        if difference then
          needed[difference] = true
        elseif result ~= expected[number] then
          wrong[#wrong + 1] = ("%s (%s, %s): %s; Lua has %s"):format(case.name, context.name, case.place, result,
            expected[number])
        end
      end
    end
    assert.equal("", table.concat(wrong, "\n"))
    for _, difference in ipairs(DIFFERENCES) do
      assert(needed[difference], "no program shows this any more: " .. difference.text)
    end
  end)

  it("has each accepted difference in the manual's table, and no other", function()
    local rows = { "| difference | reason |\n|---|---|\n" }
    for _, difference in ipairs(DIFFERENCES) do
      rows[#rows + 1] = ("| %s | %s |\n"):format(difference.text, difference.reason)
    end
    local page = tmp.read "docs/internals/modules.md" .. "\n"
    assert.equal(table.concat(rows), page:match "(| difference |.-\n)\n")
  end)
end)
