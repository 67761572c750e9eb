-- GROUPS: what `lunode cluster` asks a node about the groups that share the slots, and has it change. Replies are JSON:
-- lunode.groups.answers.
local answers = require "lunode.groups.answers"
local command = require "lunode.kv.command"
local help = require "lunode.kv.commands.help"
local later = require "lunode.kv.path.later"
local resp = require "lunode.resp"
local task = require "lunode.task"

local VERSION = "0.1.0" -- that GROUPS is there since

local NO_GROUPS = resp.error("ERR this node is in no group; start it with --topology and --group")

local function reply(text, err)
  return text or resp.error("ERR " .. err)
end

local function subcommand(name, arity, syntax, summary, complexity, run)
  command.command("GROUPS|" .. name, {
    arity = arity, syntax = syntax, flags = { "admin", "noscript", "stale", "no_multi" }, group = "cluster",
    since = VERSION, complexity = complexity, summary = summary, run = function(ctx, ...)
      local groups = ctx.node.groups
      return not groups and NO_GROUPS or run(ctx, groups, ...)
    end,
  })
end

command.command("GROUPS", {
  arity = -2, group = "cluster", since = VERSION, complexity = "Depends on subcommand.",
  summary = "A container for commands about the groups that share the slots",
})

subcommand("MAP", 2, "", "The map of the groups: members, slots and moves, as JSON", "O(N), of groups",
  function(ctx, groups)
    return reply(answers.map(groups, ctx.node.topology))
  end)

subcommand("SELF", 2, "", "How this node's own group is, as JSON", "O(1)", function(ctx, groups)
  return answers.own(groups, ctx.node.cluster, ctx.node.topology, ctx.node.db.keys)
end)

subcommand("PLAN", -3, "order [arg [arg ...]]", "The map as an order would make it, which changes nothing",
  "O(N), of slots", function(ctx, groups, ...)
    return reply(answers.plan(groups, { ... }, ctx.node.topology))
  end)

subcommand("CHANGE", -4, "version order [arg [arg ...]]",
  "Carry an order out, if the map still has that version; 0: whatever it has", "O(N), of slots",
  function(ctx, _, version, ...)
    local words = { ... }
    local finish = later.begin(ctx)
    if not finish then
      return later.NO_CLIENT
    end
    task.spawn(function()
      local ok, text, err = pcall(answers.change, ctx.node.topology, math.tointeger(tonumber(version)), words)
      finish(reply(ok and text or nil, tostring(ok and err or text)))
    end)
    return later.NOTHING
  end)

subcommand("EXPORT", 5, "group step id", "A step of `lunode cluster backup`; the reply is MessagePack",
  "O(N), of rows", function(ctx, groups, ...)
    local words = { ... }
    local finish = later.begin(ctx)
    if not finish then
      return later.NO_CLIENT
    end
    task.spawn(function()
      finish(reply(answers.export(groups, words)))
    end)
    return later.NOTHING
  end)

help.command("GROUPS", { group = "cluster", since = VERSION })
