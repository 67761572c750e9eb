-- Finds what a script would pass to `self:replicate`, `self:serve` and `workers.start`, without the effects of `start`.
-- A copy of the script runs with its own modules, the encoders, its settings and its environment, and can read its
-- files. Everything else that could reach the member or the outside is a stand-in that does nothing.
--
-- Lua does not report a test of a stand-in. So once the copy has used one, any line that can make a decision turns the
-- rest of the run into a guess, which is never a reason to refuse the code.

-- luacheck: read globals _ENV debug.getinfo debug.sethook os.getenv package.loaded
local collections = require "lunode.collections"
local file = require "lunode.file"
local file_io = require "lunode.file_io"
local modules = require "lunode.node.code.modules"
local release_files = require "lunode.node.release.files"
local resources = require "lunode.node.code.resources"

local M = {}

local MAX_INSTRUCTIONS = 2000000 -- a loop that depends on a stand-in may never end
local MAX_LINES = 200000 -- the limit while lines are noted: Lua drops a count event that falls within the hook
local MAX_STAND_INS = 5000 -- of one run: a loop that appends to a string takes quadratic time, but few instructions
local DECIDING = "and do elseif for if not or then until while"
local GLOBALS = "assert error ipairs next pairs pcall rawequal rawget rawlen rawset select setmetatable "
  .. "tonumber tostring type xpcall _VERSION"
local LIBRARIES, STAND_INS = "math string table utf8", "arg collectgarbage coroutine debug io package print"
local LOADERS = "dofile load loadfile" -- their chunks do not run here, and may assign to anything
local PURE = { ["lunode.json"] = true, ["lunode.msgpack"] = true, ["lunode.node"] = true }
-- A worker may need the effects of these modules.
local PREPARING = "etcd http log process redis rpc socket store task tcp_client tcp_server udp"

local function can_decide(line)
  if line:find "^%s*assert%b()%s*$" then -- if it fails on the member, the switch is refused too
    return false
  end
  for word in DECIDING:gmatch "%S+" do
    if line:find("%f[%w_]" .. word .. "%f[^%w_]") then
      return true
    end
  end
  return line:find "[=~]=" ~= nil
end

local function assigns_version(text)
  return text:find "version%s*=[^=]" or text:find "format%s*=[^=]"
end

-- Returns the text as a function, and notes its lines for `note_line`.
local function load_chunk(run, text, name, globals)
  local lines = {}
  for line in text:gmatch "[^\n]*" do
    lines[#lines + 1] = line
  end
  run.lines[name] = lines
  run.assigns_version = run.assigns_version or assigns_version(text)
  return assert(load(text, name, "t", globals))
end

local function note_line(run, info)
  local lines = run.lines[info.source]
  if lines and can_decide(lines[info.currentline] or "") then
    run.is_guess = true
  end
end

-- The lines that are in progress may test the result. The hook of `new_thread` notes the later ones.
local function note_use(run)
  if run.has_used then
    return
  end
  run.has_used = true
  for level = 2, math.maxinteger do
    local info = debug.getinfo(level, "Sl")
    if not info then
      return
    end
    note_line(run, info)
  end
end

local function stand_in(style, fields)
  local run = style.run
  run.count = run.count + 1
  if run.count > MAX_STAND_INS then
    error("start takes too long", 0)
  end
  return setmetatable(fields or {}, style)
end

-- A metatable of stand-ins.
local function new_style(run)
  local style = { is_stand_in = true, run = run }
  function style.__index()
    note_use(run)
    return stand_in(style)
  end
  function style.__len()
    run.is_guess = true
    return 0
  end
  function style.__tostring()
    run.is_guess = true
    return "?"
  end
  function style.__call(...)
    for _, argument in pairs { ... } do -- in any order
      if type(argument) == "function" then -- a callback does not run here
        run.may_need_start = true
      end
    end
    return style.__index()
  end
  style.__concat = style.__index
  return style
end

-- The same for what can prepare the files, the servers or the search path that a worker needs.
local function new_outer_style(run)
  local outer = new_style(run)
  function outer.__call()
    run.may_need_start = true
    return outer.__index()
  end
  function outer.__newindex(object, key, value)
    run.may_need_start = true
    if type(value) ~= "string" and getmetatable(value) ~= outer then -- such as a module for package.loaded
      run.is_guess = true
    end
    rawset(object, key, value)
  end
  return outer
end

local function has_stand_in(value)
  if type(value) ~= "table" then
    return false
  end
  for _, item in pairs(value) do
    if has_stand_in(item) then
      return true
    end
  end
  return (getmetatable(value) or {}).is_stand_in == true
end

local function new_file_module(release, style)
  local module = {}
  function module.read(path)
    local shipped = release and release.files[release_files.find(release, path)]
    if shipped then
      return shipped
    end
    return file_io.read_now(path, resources.MAX_FILE)
  end
  function module.list(path)
    if release then
      return release_files.list(release, path, file.list)
    end
    return file.list(path)
  end
  return stand_in(style, module)
end

local function new_workers_module(code, pools, style)
  local function start(module, options)
    local settings = options and options.settings
    if not (has_stand_in(module) or has_stand_in(settings)) then
      local timeout = options and tonumber(options.timeout)
      pools[#pools + 1] = { module = module, options = { settings = settings, timeout = timeout }, script = code }
    end
    return stand_in(style)
  end
  return { start = start }
end

local function new_globals(code, pools, style)
  local run = style.run
  local globals, outer = {}, new_outer_style(run)
  local loaded = {
    ["lunode.file"] = new_file_module(code.release, outer),
    ["lunode.workers"] = new_workers_module(code, pools, style),
  }
  for name in PREPARING:gmatch "%S+" do
    loaded["lunode." .. name] = stand_in(outer)
  end
  for name in GLOBALS:gmatch "%S+" do
    globals[name] = _ENV[name]
  end
  for name in LIBRARIES:gmatch "%S+" do
    globals[name] = collections.merge({}, _ENV[name])
  end
  for name in STAND_INS:gmatch "%S+" do
    globals[name] = stand_in(name == "print" and style or outer)
  end
  for name in LOADERS:gmatch "%S+" do
    globals[name] = function()
      run.is_guess = true
      return stand_in(outer)
    end
  end
  function globals.tonumber(value, ...) -- nil would pass for an omitted option
    return has_stand_in(value) and value or tonumber(value, ...)
  end
  local string_metatable = { __index = globals.string }
  function globals.getmetatable(value) -- that of strings is shared with the running code
    return type(value) == "string" and string_metatable or getmetatable(value)
  end
  globals.os = stand_in(outer, { getenv = os.getenv })
  globals._G, globals.math.randomseed = globals, stand_in(style)
  local function load_module(name)
    if PURE[name] then
      return collections.merge({}, (require(name)))
    end
    local module = not name:find "^lunode%." and (code.texts[name] or modules.find(code, name))
    if module then
      return load_chunk(run, module.text, "=" .. name, globals)(name)
    elseif name:find "^lunode%." then
      return stand_in(style)
    elseif not package.loaded[name] then -- it may be optional, and not installed
      note_use(run)
    end
    return stand_in(outer)
  end
  function globals.require(name)
    loaded[name] = loaded[name] or load_module(name)
    return loaded[name]
  end
  return globals
end

local function new_thread(code, self, pools, style)
  local run = style.run
  local globals = new_globals(code, pools, style)
  local thread = coroutine.create(function()
    local text = code.sources[1]:gsub("^#[^\n]*", "")
    local definition = load_chunk(run, text, "@" .. code.file, globals)()
    while pools[1] do -- the real top level has started these
      table.remove(pools)
    end
    run.may_need_start = false
    definition.start(self)
  end)
  local function abort()
    debug.sethook(thread, abort, "", 1) -- a pcall in the loop must not keep it running
    error("start takes too long", 0)
  end
  local lines = 0
  local function on_line()
    lines = lines + 1
    if lines > MAX_LINES then
      abort()
    elseif run.has_used then
      note_line(run, debug.getinfo(2, "Sl"))
    end
    if run.is_guess then
      debug.sethook(thread, abort, "", MAX_INSTRUCTIONS)
    end
  end
  debug.sethook(thread, on_line, "l")
  return thread
end

-- Workers start on demand, so any part of `start` may prepare them, also after `workers.start`.
local function is_pool_certain(run, pool)
  local settings = pool.options.settings
  local may_differ = settings ~= nil and (run.has_used or has_stand_in(settings))
  return not (run.is_guess or run.may_need_start or may_differ)
end

-- A conversion of a stand-in, or a lookup with one, gives nil, which looks like an omitted version.
local function may_lack_version(run, machine)
  if type(machine) ~= "table" or not (run.has_used and run.assigns_version) then
    return false
  end
  return not (machine.version or machine.format)
end

---Runs `start` until it calls `self:replicate`, because it may change the machine's state afterwards.
---@param code lunode.node.custom.code
---@param known table  the fields of `self` that are plain values
---@return lunode.node.machine?  nil if the script needs more than stand-ins to get there
---@return function finish  runs the rest. Returns the handlers of all ports, unless `start` needs more than stand-ins,
---  the pools that it has started, and whether it may prepare something for workers
---@return boolean is_certain  the real `start` passes such a machine
function M.begin(code, known)
  local run = { count = 0, lines = {}, is_guess = false }
  local style = new_style(run)
  local own, state = new_style(run), {}
  function own.__index(_, key)
    local other = style.__index()
    return key == "state" and state or other -- the real one has what earlier code has left there
  end
  local self = collections.merge(stand_in(own), known)
  local handlers, pools = {}, {} ---@type table, table
  function self.serve(_, name, given)
    collections.merge(handlers, given or name)
  end
  function self.replicate(_, machine)
    coroutine.yield(machine)
    return stand_in(style)
  end
  local thread = new_thread(code, self, pools, style)
  local ok, machine = coroutine.resume(thread)
  local function finish()
    while coroutine.status(thread) == "suspended" do
      ok = coroutine.resume(thread)
    end
    for _, pool in ipairs(pools) do
      pool.is_certain = ok and is_pool_certain(run, pool)
    end
    return ok and handlers or nil, pools, not ok or run.is_guess or run.may_need_start
  end
  local is_certain = not (run.is_guess or may_lack_version(run, machine))
  return ok and machine or nil, finish, is_certain
end

local function version_of(machine)
  if type(machine) ~= "table" then
    return nil
  end
  local version = machine.version or machine.format or 1
  local is_valid = type(version) == "number" and version >= 1 -- `replicate` ignores a 0
  return is_valid and math.tointeger(version) or nil
end

-- Whether the script has one call of `replicate`, with a table in which the version is a numeral or omitted.
local function has_literal_version(text)
  local _, calls = text:gsub(":replicate", "")
  local fields = text:match ":replicate[%s(]*(%b{})"
  if calls ~= 1 or not fields then
    return false
  end
  local others = fields:gsub("version%s*=%s*%d+%s*[,}]", "")
  return not assigns_version(others)
end

---What `start` does whatever its stand-ins stand for. Only that is a reason to refuse the code.
---@param code lunode.node.custom.code
---@param known table  as for `begin`
---@return integer? version  of its machine
---@return lunode.workers.plan[] pools
---@return boolean may_need_start  the workers of the top level may depend on its effects
function M.find_certain(code, known)
  local machine, finish, is_certain = M.begin(code, known)
  local version, certain = version_of(machine), {}
  local _, pools, may_need_start = finish()
  for _, pool in ipairs(pools) do
    if pool.is_certain then
      certain[#certain + 1] = pool
    end
  end
  is_certain = is_certain or has_literal_version(code.sources[1])
  return is_certain and version or nil, certain, may_need_start
end

return M
