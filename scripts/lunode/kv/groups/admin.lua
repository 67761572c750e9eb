-- GROUPS: what `lunode cluster` asks a node about the groups that share the slots, and has it change. Replies are JSON:
-- lunode.groups.answers.
local answers = require "lunode.groups.answers"
local command = require "lunode.kv.command"
local complexity = require "lunode.kv.complexity"
local formats = require "lunode.kv.formats"
local help = require "lunode.kv.help"
local orders = require "lunode.kv.path.order"
local resp = require "lunode.resp"
local task = require "lunode.task"

local VERSION = formats.FIRST_VERSION -- that GROUPS is there since

local NO_GROUPS = resp.error("ERR this node is in no group; start it with --topology and --group")

local function reply(text, err)
  return text or resp.error("ERR " .. err)
end

local function in_task(ctx, fn)
  return orders.answer_later(ctx, function(finish)
    task.spawn(fn, finish)
  end)
end

local function subcommand(name, arity, syntax, summary, big_o, run)
  command.command("GROUPS|" .. name, {
    arity = arity, syntax = syntax, flags = { "admin", "noscript", "stale", "no_multi" }, group = "cluster",
    since = VERSION, complexity = big_o, summary = summary, run = function(ctx, ...)
      local groups = ctx.node.groups
      return not groups and NO_GROUPS or run(ctx, groups, ...)
    end,
  })
end

command.command("GROUPS", {
  arity = -2, group = "cluster", since = VERSION, complexity = complexity.SUBCOMMAND,
  summary = "Reads and changes the shard map",
})

subcommand("MAP", 2, "", "Return the shard map as JSON: members, slots and migrations",
  "O(N) where N is the number of groups",
  function(ctx, groups)
    return reply(answers.map(groups, ctx.node.topology))
  end)

subcommand("SELF", 2, "", "Return the state of this node's group as JSON", "O(1)", function(ctx, groups)
  return answers.own(groups, ctx.node.cluster, ctx.node.topology, ctx.node.db.keys)
end)

subcommand("PLAN", -3, "order [arg [arg ...]]", "Return the shard map that a change would produce, without applying it",
  "O(N) where N is the number of slots", function(ctx, groups, ...)
    return reply(answers.plan(groups, { ... }, ctx.node.topology))
  end)

subcommand("CHANGE", -4, "version order [arg [arg ...]]",
  "Apply a change if the shard map still has the given version (0: any version)", "O(N) where N is the number of slots",
  function(ctx, _, version, ...)
    local words = { ... }
    return in_task(ctx, function(finish)
      local ok, text, err = pcall(answers.change, ctx.node.topology, math.tointeger(tonumber(version)), words)
      finish(reply(ok and text or nil, tostring(ok and err or text)))
    end)
  end)

subcommand("EXPORT", 5, "group step id", "A step of `lunode cluster backup`; the reply is MessagePack",
  "O(N) where N is the number of rows", function(ctx, groups, ...)
    local words = { ... }
    return in_task(ctx, function(finish)
      finish(reply(answers.export(groups, words)))
    end)
  end)

help.command("GROUPS", { group = "cluster", since = VERSION })
