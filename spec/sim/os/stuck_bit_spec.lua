-- A bit behind the end of a log that stays set when it is overwritten.

local directories = require "lunode.sim.os.directory"
local sim = require "lunode.sim"

local function reopen(is_full)
  local world, last, err = sim.new(), nil, nil
  local node = world:node("a", function()
    local log
    log, err = require("lunode.log").open "log"
    last = log and log:last()
    if log then
      assert(log:append(1, "entry"))
      assert(log:close())
    end
  end)
  world:run(1)
  local journal = node.disk:find "log (log)"
  local view = directories.view(journal)
  local segment = view.inodes[view.names["0000000000000001.log"]]
  directories.change(node.disk, journal, directories.new_write(segment, "\0", 2000)) -- only written bytes can flip
  journal.corrupt[segment.id << 32 | 2000] = true
  if is_full then
    world:fault { kind = "disk_enospc", nodes = { "a" } }
  end
  world:restart "a"
  world:run(1)
  return last, err
end

it("a closed log moves to a new file, with its entries", function()
  assert.same({ 1 }, { reopen(false) })
end)

it("opening fails, and does not repeat for ever, if there is no space for a new file", function()
  assert.matches("does not read back as it was written", (select(2, reopen(true))))
end)
