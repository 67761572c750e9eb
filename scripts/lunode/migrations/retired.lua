-- The names and the input that lunode has removed, and that only earlier code may still use. Any other code gets an
-- error with the upgrade step. To retire something, add it to NAMES, and call `check` or `refusal` where it is used.
--
-- Code is *earlier* unless a record says that this edition of the interface has accepted it:
--
--   a release                  has the edition of the `lunode deploy` that packed it (release/init)
--   other code in a log        has the edition in a row of the service (service/state/machine)
--   a member's own files       are earlier while they are those with which it was upgraded (migrations/upgraded)
--
-- The first two records are replicated with the code, so all members agree, also after a restart, a restore or a
-- rollback. The third is not, and a log may be replayed after an edit. So in the `apply` of a script's state machine,
-- only a release can be new code. A plain script is never earlier code.
--
-- All earlier code is spared errors. Only a release or code in a log that an earlier version has stored also keeps the
-- *old defaults*, which are unsafe. A member's own files never do, because they may be new although they look earlier.

local collections = require "lunode.util.collections"
local sorted = require "lunode.sorted"

local M = {}

---Rises with each version that adds to NAMES or changes a default.
---Edition 1 is that of 0.12.0, and earlier versions record none.
M.EDITION = 1

---@class lunode.migrations.retirement
---@field step string  the upgrade step, which ends the error message
---@field meaning string  what it does in earlier code
---@field successor string?  of a key in a table: `rename` moves its value there (default: it drops it)
---@field pattern string?  finds it in a script's text, for `lunode check`, which runs only the top level

---By the subject of the error message. That of a key is "FUNCTION: KEY".
---@type table<string, lunode.migrations.retirement>
M.NAMES = {
  ["service.define: spread"] = { step = "rename it to `sharded`", meaning = "`sharded`", successor = "sharded" },
  ["service.define: figures"] = { step = "rename it to `metrics`", meaning = "`metrics`", successor = "metrics" },
  ["jwt.key_set over plain HTTP"] = {
    step = "anyone on the network could replace the keys, so use https, or set allow_http = true",
    meaning = "`allow_http = true`",
  },
  ["replicate: cancel_timers"] = {
    step = "remove it: all that `leader_task` starts ends with it", meaning = "nothing",
    pattern = "cancel_timers%s*=",
  },
  ["replicate: cancel_reads"] = {
    step = "remove it, and keep the data in `state` or `self.state`, or repeat a read that fails with ECANCELED",
    meaning = "nothing", pattern = "cancel_reads%s*=",
  },
  ["install: grace"] = { step = "remove it: an interrupted call returns \"closed\"", meaning = "nothing" },
  ["install: collect"] = { step = "remove it: dropped sockets are always collected", meaning = "nothing" },
  ["workers.start: let_finish"] = {
    step = "remove it: a running call always continues", meaning = "nothing", pattern = "let_finish%s*=",
  },
  ["member:figures"] = { step = "call `member:metrics`", meaning = "`member:metrics`", pattern = ":figures%s*%(" },
}

---What a version of a script may still rely on.
---@class lunode.migrations.standing
---@field is_earlier boolean?
---@field has_old_defaults boolean?

---Whether the `apply` of a script's state machine is running. raft/driver/applier sets it.
M.is_applying = false

---Is told each of the NAMES that earlier code uses.
---@type fun(name: string)?
M.on_use = nil

local ask ---@type (fun(): boolean?, boolean?)?

---Sets the function that answers `is_earlier` and `has_old_defaults`, in that order. This module is below the loader
---of scripts, which knows the answers.
---@param fn fun(): boolean?, boolean?
function M.follow(fn)
  ask = fn
end

---Whether the script that is loading, or else the one whose handler is running, is earlier code. Ask only once the
---input has turned out to be retired: this is too slow for the usual path of a call.
---@return boolean
function M.is_earlier()
  return ask ~= nil and ask() == true
end

---Whether that script keeps the old defaults: `require_exp = false` and `allow_secrets = true` in `lunode.jwt`, no base
---path in `http.client`, and those of `open_store` and `keep_stock_cjson`. It is as slow as `is_earlier`.
---@return boolean
function M.has_old_defaults()
  return ask ~= nil and select(2, ask()) == true
end

---@param name string  in NAMES
---@return string? err  nil if the running code may use it
function M.refusal(name)
  local step = M.NAMES[name].step
  if not M.is_earlier() then
    return ("%s was removed; %s"):format(name, step)
  elseif M.on_use then
    M.on_use(name)
  end
end

---Raises the error of `refusal`.
---@param name string  in NAMES
---@param level integer  as for `error` in the caller
function M.check(name, level)
  local err = M.refusal(name)
  if err then
    error(err, level + 1)
  end
end

---Removes the retired keys of a table, or replaces them by their successors. Raises an error unless the running code
---may use them.
---@generic T
---@param subject string  the function that has received the table
---@param given T  is not changed
---@param level integer  as for `error` in the caller
---@return T
function M.rename(subject, given, level)
  for _, name in ipairs(type(given) == "table" and sorted.keys(M.NAMES) or {}) do
    local owner, key = name:match "^(.*): (.*)$"
    local successor = M.NAMES[name].successor
    if owner == subject and given[key] ~= nil then
      M.check(name, level + 1)
      local copy = setmetatable(collections.merge({}, given), getmetatable(given))
      copy[key] = nil
      if successor then
        copy[successor] = given[key]
      end
      given = copy
    end
  end
  return given
end

---Undoes the replacement of cjson by `openresty.install`. The code's stored keys have the floats that the system's
---cjson decodes, and so do the results of the members that are not upgraded yet.
---@param ngx table
---@param preload table<string, function>
function M.keep_stock_cjson(ngx, preload)
  preload.cjson, preload["cjson.safe"] = nil, nil
  local has_cjson, cjson = pcall(require, "cjson")
  if has_cjson then
    ngx.null = cjson.null
  end
end

local function is_new_writer()
  return not M.has_old_defaults()
end

---Opens a store with the old defaults: it commits in groups only on request, and has `begin` and `rollback` even then.
---Other code may inherit the handle at a deploy, and need not call `commit`, so its first write gives the store the new
---default.
---@param open fun(dir: string?, options: table?): lunode.store_handle?, string?, string?
---@param dir string?
---@param options any
---@return lunode.store_handle? store
---@return string? err, string? code
function M.open_store(open, dir, options)
  local has_default = options == nil or type(options) == "table" and options.group_commit == nil
  if has_default then
    options = collections.merge({ group_commit = false }, options or {})
  end
  local store, err, code = open(dir, options)
  if not store then
    return nil, err, code
  end
  store:allow_savepoints()
  if has_default then
    store:commit_in_groups_once(is_new_writer)
  end
  return store
end

return M
