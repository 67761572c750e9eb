-- The scripts that retired_spec.lua shares with the samples that spec/formats/make_edition_0.lua has made.

local M = {}

-- The label says what a handler learns. The version that wrote the samples lacks the module.
local LABEL = [[
local has_module, retired = pcall(require, "lunode.migrations.retired")
local function label() return retired.is_earlier() and "earlier" or "new" end
]]
local KV = 'require("lunode.kv").command("LABEL", { arity = 1, flags = { "readonly" }, run = label })'

---The script of a kind with the operation `label`.
---@param head string  further code at the top level, which may replace `label`
---@return string
function M.labelled(kind, head)
  local body = kind.family == "kv" and KV
    or kind.script:gsub("read = {", "%0 label = label,"):gsub("self:serve", "methods.label = label %0")
  return LABEL .. head .. body
end

M.RETIRED = 'if has_module then retired.check("service.define: figures", 1) end\n'

M.KEY_SET = 'require("lunode.jwt").key_set "http://provider.invalid/keys"\n'

-- The label shows the defaults of the top level, and then those of a handler.
M.DEFAULTS = [[
local jwt, secret = require "lunode.jwt", ("s"):rep(32)
local function defaults()
  local db <close> = assert(require("lunode.store").open(nil, { engine = "memory" }))
  local has_begin = pcall(db.begin, db)
  local is_accepted = jwt.verify(jwt.sign({}, secret), secret, { now = 0 }) ~= nil
  local has_base = require("lunode.http").client("http://127.0.0.1:1/v1").base == "/v1"
  return (has_begin ~= is_accepted or has_begin == has_base) and "mixed" or has_begin and "old" or "safe"
end
require("lunode.openresty").install()
local has_floats = math.type(require("cjson").decode "7") == "float"
local at_top = (defaults() == "old") == has_floats and defaults() or "mixed"
label = function() return at_top .. " " .. defaults() end
]]

M.SAVEPOINTS = [[
do
  local db <close> = assert(require("lunode.store").open(nil, { engine = "memory" }))
  db:begin() db:put("a", "undone") db:rollback() db:put("b", "kept")
  assert(db:commit(true) and db:count "" == 1)
end
]]

-- Each call of `label` writes without a commit, and returns what the call before it has written.
M.KEPT = [[
label = function()
  _G.side = _G.side or assert(require("lunode.store").open "side")
  local before = side:get "note" or "nothing"
  side:put("note", retired.is_earlier() and "earlier" or "new")
  return before
end
]]

-- The label calls a worker, which needs the file job.lua.
M.OPTIONS = [[
require("lunode.openresty").install { grace = 5, collect = true }
require("lunode.socket").install { grace = 5, collect = true }
local pool
label = function()
  pool = pool or require("lunode.workers").start("job", { count = 1, let_finish = true })
  return pool:call("label", {})
end
]]

local OUTCOME = [[
local jwt, secret = require "lunode.jwt", ("s"):rep(32)
local function outcome()
  local token = jwt.sign({}, secret)
  local is_ignored = pcall(function() require("lunode.crypto").sha256("head", "body") end)
  return ("%s %s"):format(jwt.verify(token, secret, { now = 0 }) ~= nil, is_ignored)
end
]]

---The script of a machine whose `touch` stores under the key "outcome" what the member's `apply` was allowed to do.
---@return string
function M.with_outcome(kind)
  return OUTCOME .. kind.script:gsub("touch = function%(%)", '%0 rows:put("outcome", outcome())')
end

---@param fields string  further fields of the service's definition
---@return string
function M.sharded(kind, fields)
  local keys = "sharded = true, keys = { put = 1, delete = 1, append = 1, get = 1, touch = 1 }, "
  return (M.labelled(kind, ""):gsub('name = "map",', "%0 " .. keys .. fields))
end

return M
