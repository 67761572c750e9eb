-- The programs of stock_lua_spec.lua. Each has a name, the body of a function, and further modules by the suffixes of
-- their names. In all of them, `$` stands for a prefix that no other program has, and `DIR/` for their directory.

local programs = {}

local function add(name, body, modules)
  programs[#programs + 1] = { name = name, body = body, modules = modules or {} }
end

local function add_for_each_loader(name, body)
  add(name .. " in a module", body)
  add(name .. " in a string", ("return load(%q)()"):format(body))
  add(name .. " in a file", 'return dofile "DIR/$a.lua"', { a = body })
  add(name .. " from a reader", ('return load((%q):gmatch "..?")()'):format(body))
end

-- ---------------------------------------------------------------- environments

for _, global in ipairs { "require", "package", "load", "loadfile", "dofile", "print", "warn", "select" } do
  for i, body in ipairs {
    "local _ENV <const> = { X = 'own' } return X",
    "local function get(_, _ENV) return X end return get(1, { X = 'own' })",
    "for _, _ENV in ipairs { { X = 'own' } } do return X end",
    "local old old, _ENV = _ENV, {} return X, old.table ~= nil",
    "local type, M = type, {} local _ENV = M function X() end return type(M.X), _ENV == M",
    "return _ENV.X == X, _ENV['X'] == X, _ENV ~= nil",
  } do
    add_for_each_loader(("scope %d of %s"):format(i, global), (body:gsub("X", global)))
  end
end

for _, case in ipairs {
  { "raw _ENV, compared", "return _ENV == _G, rawequal(_ENV, _G), ({ [_G] = 1 })[_ENV]" },
  { "raw _ENV, read", "$ = 1 return rawget(_ENV, '$'), rawget(_ENV, 'table') == table" },
  { "raw _ENV, written", "rawset(_ENV, '$', 1) return $, _G.$" },
  { "raw _ENV, walked", "for name in pairs(_ENV) do if name == 'table' then return next(_ENV) ~= nil end end" },
  { "raw _ENV beside a bound one", "local found = rawget(_ENV, 'table') local _ENV = nil return found ~= nil, _ENV" },
  { "raw _G", "$ = 1 return rawget(_G, '$')" },
  { "a global through _G", "_G.$ = 1 return $" },
  { "a global of the script", "return OF_SCRIPT, _ENV ~= nil" },
  { "an heir of _ENV", "local _ENV = setmetatable({}, { __index = _ENV }) $ = 1 return $, _G.$, OF_SCRIPT" },
  { "an heir of _G", "local own = require local _ENV = setmetatable({}, { __index = _G }) return require == own" },
  { "_ENV in strings and fields", "local t = { _ENV = '_ENV' } return t._ENV, #'(_ENV)', _ENV ~= nil" },
  { "the line of an error", "local _ = _ENV\nreturn select(2, pcall(function() error 'x' end)):match ':%d+: x'" },
} do
  add_for_each_loader(case[1], case[2])
end

local HOOKED = [[local set, before, written = setmetatable, getmetatable(X), nil
  set(X, { __index = { $r = 1 }, __newindex = function(_, name) written = name == "$w" end })
  local read = $r $w = 1 set(X, before) return read, written]]
add("raw _G with a metatable", (HOOKED:gsub("X", "_G")))
add("a metatable of _ENV", (HOOKED:gsub("X", "_ENV")))
add("raw _ENV in another module", 'return require "$a"(_ENV)', { a = 'return function(t) return t == _G end' })
add("setfenv", [[local chunk, own = load "return print, _ENV", setmetatable({ print = 1 }, { __index = _G })
  debug.setupvalue(chunk, 1, own) local found, env = chunk() return found, env == own]])
add("the first upvalue", "return debug.getupvalue(function() return print end, 1):lower()")
add("a replaced global", "local old = next function _G.next() return 1 end local n = next {} _G.next = old return n")
add("198 locals", 'return (require "$a")', { a = "local a" .. (", _"):rep(197) .. " = 1 return a" })

-- ---------------------------------------------------------------- load, loadfile and dofile

add("a global changed by load", '$ = 1 load "$ = 2"() return $')
add("load with globals", 'return load("return warn", "", "t", { warn = 1 })(), (pcall(load("return a", "", "t", nil)))')
add("load with an error", 'return select(2, load "return _ENV, +"), select(2, load(("_ENV +"):gmatch "."))')
add("load with a mode", 'return load(string.dump(function() return "_ENV" end))(), (load("", "", "b"))')
add("a wrapper of load", [[local own, before = load, _G.load function _G.load(...) return own(...) end
  local chunk = own "return _ENV ~= nil" _G.load = before return chunk()]])
add("results of dofile", 'return dofile "DIR/$a.lua"', { a = "return nil, 2, nil" })
add("loadfile", 'return loadfile("DIR/$a.lua", "t", { n = 2 })(3), (loadfile "DIR/$b.lua")', { a = "return n * ..." })
add("a missing file", 'return select(2, pcall(dofile, "DIR/$a.lua")):match "^cannot open"')
add("a file beside the module", 'return dofile((debug.getinfo(1).source:sub(2):gsub("_%.lua", "_a.lua")))',
  { a = "return 1" })
add("io", 'return io.open "DIR/$a.lua":read "l"', { a = "return 1" })

-- ---------------------------------------------------------------- require

local ONE, TABLE = { a = "return 1" }, { a = "return {}" }
local COUNTS = "utf8.$ = (utf8.$ or 0) + 1 " -- a table that all code shares
local ROUTES = {
  'require "$a"', '_G.require "$a"', [[load 'return require "$a"'()]],
  [[load('return require "$a"', "", "t", setmetatable({}, { __index = _G }))()]],
  [[load('return require "$a"', "", "t", _ENV)()]],
}
for i, first in ipairs(ROUTES) do
  for j, second in ipairs(ROUTES) do
    add(("routes %d and %d"):format(i, j), ("return %s == %s, utf8.$"):format(first, second),
      { a = COUNTS .. "return {}" })
  end
end

add("results of require", 'return select("#", require "$a")', ONE)
add("arguments of a module", 'return (require "$a")', { a = 'return select("#", ...) .. tostring(... == "$a")' })
add("a module without a result", 'return (require "$a"), package.loaded.$a', { a = "" })
add("a module that is false", 'require "$a" require "$a" return utf8.$', { a = COUNTS .. "return false" })
add("a module that registers itself", 'return (require "$a")', { a = "package.loaded[...] = 1" })
add("a package", 'return (require "$a"), (require "$a/b")',
  { ["a/init"] = 'return (require(... .. ".b"))', ["a/b"] = "return 1" })
add("a cycle", 'return require "$a".b.a == require "$a"',
  { a = 'local M = {} package.loaded[...] = M M.b = require "$b" return M', b = 'return { a = require "$a" }' })
for _, value in ipairs { "nil", "false" } do
  add("unloading with " .. value, ('local old = require "$a" package.loaded.$a = %s local new = require "$a" '
    .. "return new == old, type(new)"):format(value), TABLE)
end
add("a stub", 'package.loaded.$a = 2 local a = require "$a" package.loaded.$a = nil return a, (require "$a")', ONE)
add("a second attempt", 'return (pcall(require, "$a")), (require "$a")', { a = COUNTS .. "return assert(utf8.$ > 1)" })
add("a raised table", 'return select(2, pcall(require, "$a")).code', { a = "error { code = 1 }" })
add("a missing module", 'return select(2, pcall(require, "$a")):match "not found", (pcall(require, {}))')
add("a first line for the shell", 'return (require "$a"), (require "$b")',
  { a = "#!/usr/bin/lua\nreturn _ENV ~= nil", b = "\u{feff}return 1" })
add("an add-on", 'return require "lunode.$a"[1]', { ["lunode/a"] = "return { 1 }" })
add("preload", 'function package.preload.$a(_, data) return data end return (require "$a")', ONE)
add("preload through _G", 'function package.preload.$a() return {} end return _G.require "$a" == require "$a"', ONE)
add("a first searcher", [[table.insert(package.searchers, 1, function() return function() return 2 end end)
  local a = require "$a" table.remove(package.searchers, 1) return a]], ONE)
add("searchpath", 'return package.searchpath("$a", package.path) ~= nil', ONE)
local WITH_PATH = [[local old = package.path package.path = %s
  local ok = pcall(require, "%s") package.path = old return ok]]
add("a longer path", WITH_PATH:format('"DIR/$a/?.lua;" .. old', "$b"), { ["a/$b"] = "" })
add("an empty path", WITH_PATH:format('""', "$a"), ONE)
add("package", 'return require "package" == package, package.config, type(package.cpath)')
add("walking package.loaded",
  'require "$a" for name, value in pairs(package.loaded) do if name == "$a" then return value end end', ONE)
add("shared package.loaded", 'require "$a" return rawget(package.loaded, "$a")', ONE)
add("shared functions", "return _G.package == package, _G.require == require")
local WRAPPED = [[local old, names = X, {} X = function(name) names[#names + 1] = name return old(name) end
  require "$a" X = old return #names]]
add("a wrapper of require", (WRAPPED:gsub("X", "require")), { a = 'require "$b"', b = "" })
add("shared wrapper of require", (WRAPPED:gsub("X", "_G.require")), ONE)
add("message with the paths", 'return select(2, pcall(require, "$a")):find "lib/$a.lua" ~= nil')
add("message of a syntax error", 'return select(2, pcall(require, "$a")):match "error loading"', { a = "+" })

-- ---------------------------------------------------------------- these change the globals for good, so they run last

programs.last = {
  { name = "Penlight", body = 'require "pl" return #stringx.split "a b"', modules = {} },
  { name = "strict globals", modules = {}, body = [[require "pl.strict"
    return (pcall(function() return $a end)), (pcall(load "$b = 1")), _G.$b]] },
  { name = "an undeclared global", modules = {}, body = "return (pcall(function() $a = 1 end))" },
}

return programs
