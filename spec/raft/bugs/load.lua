-- Loads raft and its test world anew with a bug put into the source. Changes no file, and not what others have loaded.
--
--   local load_with = require "spec.raft.bugs.load"
--   local require_with_bug = load_with(bug)       -- nil: without any
--   local model = require_with_bug "spec.raft.model"
--
-- A bug names a module, and a piece of its source that must occur exactly once: when the code changes, the bank says
-- so.

local mutation = require "spec.support.mutation"

local function is_ours(name)
  return name:find "^lunode%.raft%." or name:find "^spec%.raft%."
end

local function assert_but_invariants(ok, message, ...)
  if not ok and tostring(message):find "^invariant: " then
    return
  end
  return assert(ok, message, ...)
end

local function source_of(name)
  local path = assert(package.searchpath(name, package.path))
  local file = assert(io.open(path, "r"))
  local source = file:read "a"
  file:close()
  return source, path
end

---@param bug? { name: string, module: string, from: string, to: string }
---@param with_invariants? boolean  keep raft's own assertions, which would hide what the transcripts and the swarm find
---@return fun(name: string): any  a `require`
return function(bug, with_invariants)
  local loaded, env = {}, { assert = not with_invariants and assert_but_invariants or nil }
  local function require_anew(name)
    if not is_ours(name) then
      return require(name)
    elseif loaded[name] == nil then
      local source, path = source_of(name)
      if bug and bug.module == name then
        source = mutation.source(bug)
      end
      loaded[name] = assert(load(source, "@" .. path, "t", env))(name)
    end
    return loaded[name]
  end
  env.require = require_anew
  setmetatable(env, { __index = _G })
  return require_anew
end
