-- Reports the errors with which nodes end, and which production only logs.

local errors = require "lunode.sim.lua.errors"
local patches = require "lunode.sim.patches"
local warnings = require "lunode.sim.warnings"

local M = {}

local TERMINATED = 128 + 15 -- the exit code after a SIGTERM, which only the test sends

local SHUTDOWN = warnings.declare {
  scope = "one seed", severity = "defect", text = "%s raised an error during a shutdown or reload: %s",
}
local COMMAND_RAISED = warnings.declare {
  scope = "one seed", severity = "defect", text = "the command %s raised an error (node %s): %s",
  manual = "A command of kv. Not with `errors = \"record\"`.",
}
local APPLY_RAISED = warnings.declare {
  scope = "one seed", severity = "defect", text = "node %s exited because apply raised an error: %s",
}
local FAILED = warnings.declare {
  scope = "one seed", severity = "defect", text = "node %s had exited with an error at the end",
}

local function note_shutdown_error(node, text)
  node.world.warnings:add(SHUTDOWN, "shutdown", node.name, text:match "^[^\n]*")
  if errors.kind_of(text) ~= "error" then
    node:fail(text)
  end
end

local function note_command_error(node, command, text)
  local world = node.world
  if (node.options.errors or world.errors) ~= "record" then
    world.warnings:add(COMMAND_RAISED, "command " .. command, command, node.name, text:match "^[^\n]*")
  end
end

-- A process tells why it has exited only in its log.
local function note_end(node, how)
  local output, list = how == "exit" and node.last_exit.output, node.world.warnings
  if output and output:find "\n%s*apply has failed at entry " and not list:has(APPLY_RAISED, "apply") then
    list:add(APPLY_RAISED, "apply", node.name, output:gsub("^error: ", ""):match "^[^\n]*")
  end
end

---@param world lunode.sim.world
function M.attach(world)
  patches.watch_shutdown(world, note_shutdown_error)
  patches.watch_commands(world, note_command_error)
  world:on("end", note_end)
  world:on("finish", function()
    for _, node in ipairs(world.nodes) do
      local awaits_restart = node.supervised and node.disk.failed
      if (node.exit_code or 0) ~= 0 and node.exit_code ~= TERMINATED and not awaits_restart then
        world.warnings:add(FAILED, nil, node.name)
      end
    end
  end)
end

return M
