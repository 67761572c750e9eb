-- Finds what a script would pass to `self:replicate` and `self:serve`, for a dry run, which must not have the effects
-- of `start`. A copy of the script runs with its own modules, the encoders and its settings, and can read its files.
-- Everything else that could reach the member or the outside is a stand-in that does nothing.

-- luacheck: read globals _ENV debug.sethook
local collections = require "lunode.collections"
local file_io = require "lunode.file_io"
local modules = require "lunode.node.modules"
local release_files = require "lunode.node.release.files"
local resources = require "lunode.node.resources"

local M = {}

local MAX_INSTRUCTIONS = 2000000 -- a loop over a stand-in never ends
local GLOBALS = "assert error getmetatable ipairs next pairs pcall rawequal rawget rawlen rawset select setmetatable "
  .. "tonumber tostring type xpcall _VERSION"
local LIBRARIES, STAND_INS = "math string table utf8", "collectgarbage coroutine debug io load os package print"
local PURE = { ["lunode.json"] = true, ["lunode.msgpack"] = true, ["lunode.node"] = true }

local function stand_in()
  return setmetatable({}, { __index = stand_in, __call = stand_in, __concat = stand_in })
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
  return (getmetatable(value) or {}).__call == stand_in
end

local function new_file_module(release)
  local module = stand_in()
  function module.read(path)
    local shipped = release and release.files[release_files.normalize(path)]
    if shipped then
      return shipped
    end
    return file_io.read_now(path, resources.MAX_FILE)
  end
  return module
end

local function new_workers_module(code, pools)
  local function start(module, options)
    local settings = options and options.settings
    if not (has_stand_in(module) or has_stand_in(settings)) then
      pools[#pools + 1] = { module = module, options = { settings = settings }, script = code }
    end
    return stand_in()
  end
  return { start = start }
end

local function new_globals(code, pools)
  local globals = {}
  local loaded = {
    ["lunode.file"] = new_file_module(code.release), ["lunode.workers"] = new_workers_module(code, pools),
  }
  for name in GLOBALS:gmatch "%S+" do
    globals[name] = _ENV[name]
  end
  for name in LIBRARIES:gmatch "%S+" do
    globals[name] = collections.merge({}, _ENV[name])
  end
  for name in STAND_INS:gmatch "%S+" do
    globals[name] = stand_in()
  end
  globals._G, globals.math.randomseed = globals, stand_in
  local function load_module(name)
    if PURE[name] then
      return collections.merge({}, (require(name)))
    end
    local module = not name:find "^lunode%." and (code.texts[name] or modules.find(code, name))
    if not module then
      return stand_in()
    end
    return assert(load(module.text, "=" .. name, "t", globals))(name)
  end
  function globals.require(name)
    loaded[name] = loaded[name] or load_module(name)
    return loaded[name]
  end
  return globals
end

local function new_thread(code, self, pools)
  local thread = coroutine.create(function()
    local text = code.sources[1]:gsub("^#[^\n]*", "")
    assert(load(text, "@" .. code.file, "t", new_globals(code, pools)))().start(self)
  end)
  local function abort()
    debug.sethook(thread, abort, "", 1) -- a pcall in the loop must not keep it running
    error("start takes too long", 0)
  end
  debug.sethook(thread, abort, "", MAX_INSTRUCTIONS)
  return thread
end

---Runs `start` until it calls `self:replicate`, because it may change the machine's state afterwards.
---@param code lunode.node.custom.code
---@param known table  the fields of `self` that are plain values
---@return lunode.node.machine?  nil if the script needs more than stand-ins to get there
---@return function finish  runs the rest. Returns the handlers of all ports, unless `start` needs more than stand-ins,
---  and the pools that it has started
function M.begin(code, known)
  local self = collections.merge(stand_in(), known)
  local handlers, pools = {}, {}
  self.state = {}
  function self.serve(_, name, given)
    collections.merge(handlers, given or name)
  end
  function self.replicate(_, machine)
    coroutine.yield(machine)
    return stand_in()
  end
  local thread = new_thread(code, self, pools)
  local ok, machine = coroutine.resume(thread)
  local function finish()
    while coroutine.status(thread) == "suspended" do
      ok = coroutine.resume(thread)
    end
    return ok and handlers or nil, pools
  end
  return ok and machine or nil, finish
end

return M
