-- Gives the other groups the scripts that EVAL has cached, so that EVALSHA and SCRIPT EXISTS do not depend on which
-- group has a key. Clients such as ioredis send a script's text once per connection, and cannot recover from NOSCRIPT
-- inside MULTI.
--
-- A script is sent to all groups before the first EVAL of it that this node routes for a client that is not
-- cluster-aware. The source of a migration sends its scripts to the target before any rows. A failure is no error: that
-- group then answers NOSCRIPT, and SCRIPT EXISTS says 0.
local errands = require "lunode.kv.groups.errands"
local key_slots = require "lunode.kv.groups.key_slots"
local log_commands = require "lunode.kv.log_commands"
local loop = require "lunode.loop"
local runners = require "lunode.kv.commands.script_runner"
local script = require "lunode.script"
local script_rows = require "lunode.kv.commands.script_rows"

local M = {}

local MAX_WAIT = 1 -- seconds that a client waits for the other groups
local POLL = 0.002 -- seconds
local MAX_SHARED = 2000 -- SHA1s that are remembered

local MAY_HAVE_SCRIPTS = { eval = true, eval_ro = true, once = true, exec = true, watched_exec = true }

---@class lunode.kv.shard_scripts
---@field private router lunode.kv.shard_router
---@field private groups lunode.kv.groups
---@field private shared table<string, boolean>  the SHA1s that this node has sent to all groups of this map
---@field private count integer  of those
---@field private version integer  of the map
---@field private failing table<string, boolean>  groups that have not confirmed a script in time; nobody waits for them
---@field private copied table<string, {move: integer, next: integer}>  by target: the first script that it lacks
---@field private timers table<lunode.timer, boolean>
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.shard_scripts" }

---@param router lunode.kv.shard_router
---@param groups lunode.kv.groups
---@return lunode.kv.shard_scripts
function M.new(router, groups)
  return setmetatable({
    router = router, groups = groups, shared = {}, count = 0, version = 0, failing = {}, copied = {}, timers = {},
  }, metatable)
end

---The text of an EVAL, which ONCE or a user's rules may wrap.
---@param name string
---@param args string[]
---@return string?
local function text_of(name, args)
  local at = 1
  while name == "as" or name == "once" do
    name, at = (args[at + 1] or ""):lower():match "%f[^%z][^%z]*$", at + 2
  end
  return (name == "eval" or name == "eval_ro") and args[at] or nil
end

---The scripts of a request that some group may lack.
---@private
---@param request lunode.kv.request
---@return {sha: string, text: string}[]
function methods:unshared(request)
  local list = {}
  key_slots.each(request.entry, request.args, function(entry, args)
    local text = text_of(entry.name, args)
    if not text then
      return
    end
    local sha, cache = script.sha1(text), runners.of(self.router.node.ctx).cache
    -- This group's own cache shows whether the script was flushed or evicted since.
    if not (self.shared[sha] and cache:find(sha)) and pcall(cache.compile, cache, sha, text) then
      list[#list + 1] = { sha = sha, text = text }
    end
  end)
  return list
end

---Calls `fn` as soon as a condition holds.
---@private
---@param holds fun(): boolean
---@param fn fun()
function methods:when(holds, fn)
  if holds() then
    return fn()
  end
  self.timers[loop.timer(POLL, function(timer)
    if holds() then
      timer:close()
      self.timers[timer] = nil
      fn()
    end
  end, POLL)] = true
end

---@private
---@param list {sha: string, text: string}[]
---@param fn fun()
function methods:share(list, fn)
  local pending, ends, version = {}, loop.now() + MAX_WAIT, self.version
  for _, name in ipairs(self.groups.needed) do
    pending[name] = not self.failing[name] and #list or nil
    for _, one in ipairs(list) do
      errands.send(self.router, name, "script", { one.text }, function(bytes)
        self.failing[name] = bytes:sub(1, 1) == "-" or nil
        pending[name] = (pending[name] or 0) > 1 and pending[name] - 1 or nil
      end)
    end
  end
  for _, name in ipairs(self.groups.spare) do -- they may have slots by a newer map
    for _, one in ipairs(list) do
      errands.offer(self.router, name, assert(log_commands.find_own "script"), { one.text })
    end
  end
  self:when(function()
    return not next(pending) or loop.now() >= ends
  end, function()
    for name in pairs(pending) do -- in any order
      self.failing[name] = true
    end
    for _, one in ipairs(version == self.version and list or {}) do
      self.shared[one.sha], self.count = true, self.count + 1
    end
    fn()
  end)
end

---Takes over a request whose scripts have to be shared first, and routes it again afterwards.
---@param request lunode.kv.group_call
---@return boolean is_taken
function methods:intercept(request)
  local name, groups, order = request.entry.name, self.groups, request.order
  if name == "script|flush" or self.version ~= groups.map.version or self.count > MAX_SHARED then
    self.shared, self.count, self.version = {}, 0, groups.map.version
  end
  if not (MAY_HAVE_SCRIPTS[name] and order) or request.has_shared or request.session.redirects
    or not (groups.needed[2] or groups.spare[1]) or groups:is_new() then
    return false
  end
  local list = self:unshared(request)
  if not list[1] then
    return false
  end
  request.has_shared = true
  order:drain()
  self:when(function() -- an earlier command may be SCRIPT FLUSH, or may wait for a retry
    return order.waiting == 1 or request.session.closed
  end, function()
    self:share(list, function()
      if not request.session.closed then
        self.router:route(request)
      end
    end)
  end)
  return true
end

---Sends the target of a migration the cached scripts that it was not sent yet.
---@param to string
---@param move integer
---@param fn fun()  called when the target has answered
function methods:copy(to, move, fn)
  local copied = self.copied[to]
  local texts, next_number = script_rows.evals_since(self.router.node.db, copied and copied.move == move and copied.next
    or 0)
  local left, has_failed = #texts, false
  for _, text in ipairs(texts) do
    errands.send(self.router, to, "script", { text }, function(bytes)
      left, has_failed = left - 1, has_failed or bytes:find "^%-" ~= nil
      if left == 0 then
        self.copied[to] = not has_failed and { move = move, next = next_number } or nil
        fn()
      end
    end)
  end
  if not texts[1] then
    fn()
  end
end

function methods:close()
  for timer in pairs(self.timers) do -- in any order
    timer:close()
  end
end

return M
