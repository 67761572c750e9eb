-- Starts the node whose log is recorded or replayed. Every release can load this file.

local command = require "lunode.kv.command"
local kv = require "lunode.kv"
local resp = require "lunode.resp"

local M = {}

-- Runs the commands that follow the first argument, which are separated by "+", and returns their replies.
local function call_all(ctx, args)
  local replies, first = {}, 2
  for i = 2, #args + 1 do
    if i > #args or args[i] == "+" then
      local ok, reply = pcall(ctx.call, ctx, table.unpack(args, first, i - 1))
      replies[#replies + 1] = ok and reply or "failed"
      first = i + 1
    end
  end
  return replies
end

local function define(name, keys, run)
  kv.command(name, { arity = -2, variadic = true, flags = { "write" }, keys = keys, run = run })
end

local function define_commands()
  local first_key = { 1, 1, 1 }
  define("RUN", first_key, call_all)
  define("KEYLESS", nil, call_all)
  define("REFUSE", first_key, function(ctx, args) -- keeps its writes
    call_all(ctx, args)
    return resp.error "ERR refused"
  end)
  define("UNDO", first_key, function(ctx, args)
    call_all(ctx, args)
    error(resp.error "ERR undone", 0)
  end)
  define("MOVEROW", { 1, 2, 1 }, function(ctx, args)
    local row, value = ctx.db:find(args[1])
    local target, old = ctx.db:find(args[2])
    ctx.db:put(target, old, value)
    ctx.db:remove(row, value)
    return #value
  end)
  -- A built-in command, so that each replay runs it. A shard copies the users of another shard in this way.
  command.command("TAKEUSER", { arity = 3, flags = { "write" }, run = function(ctx, name, rules)
    ctx.node.acl:take(name, rules)
    return resp.OK
  end })
end

-- Not for members: there a replacement would keep all scripts from using the short forms of commands.
local function replace_command()
  kv.command("SUBSTR", { arity = 4, variadic = true, flags = { "write" }, replace = true, run = call_all })
end

-- `kind` is "standalone", "member", or "plain-member", which has no custom commands. A member listens at `address`.
function M.start(kind, dir, address)
  local options = { port = 0, dir = dir }
  if kind ~= "standalone" then
    local is_new = not io.open(dir .. "/FORMAT")
    options.id, options.cluster = "n1", { listen = address, init = is_new and { n1 = address } or nil }
  end
  if kind ~= "plain-member" then
    define_commands()
  end
  if kind == "standalone" then
    replace_command()
  end
  return assert(kv.start(options))
end

return M
