-- The manifests of `lunode up`.

local layouts = require "lunode.command.up_layout"
local task = require "lunode.task"

describe("the manifest of `lunode up`", function()
  local function options_of_second_member(dir)
    local nodes, layout = task.run(layouts.members, dir)
    return table.concat(layouts.node_options(layout, nodes[2], dir), " ")
  end

  it("has only founders in format 1", function()
    local options = options_of_second_member "spec/formats/up-1"
    assert.matches("--cluster-init n1=127.0.0.1:6390,n2=127.0.0.1:6391", options, 1, true)
  end)

  it("has members that join in format 2", function()
    assert.matches("--join 127.0.0.1:6390 ", options_of_second_member "spec/formats/up-2", 1, true)
  end)
end)
