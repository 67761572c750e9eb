-- The node of this checkout for replay_spec.lua. It replays the log in DIR/data, and compares the outcomes with
-- DIR/steps. It exits with 1 at the first difference, because later ones may only follow from that.
--
--   lunode run spec/formats/replay/replaying_node.lua KIND DIR ADDRESS [CHANGE FORMAT]
--
-- The last two arguments move a change of lunode.kv.formats to another format, for changes_spec.lua.

local committed = require "lunode.kv.path.committed"
local diff = require "lunode.test.diff"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"

local kind, dir, address, change, format = ...
if change then
  require("lunode.kv.formats").CHANGES[change] = tonumber(format)
end

local tracker = dofile("spec/formats/replay/rows.lua").tracker
local steps = msgpack.decode(assert(io.open(dir .. "/steps")):read "a")
local changes = tracker()
local position, replies = 1, {} -- the current step, and the replies of its entries

local function readable(lines)
  local list = {}
  for i, line in ipairs(lines) do
    list[i] = line:sub(1, 500):gsub("[%c\\\128-\255]", function(char)
      return ("\\x%02X"):format(char:byte())
    end)
  end
  return table.concat(list, "\n")
end

local function difference(step, rows)
  if table.concat(step.rows) ~= table.concat(rows) then
    return diff.lines(readable(step.rows), readable(rows), "that release", "this one") or "the end of a long row"
  end
  -- Not every step has an entry, an entry may also have commands of the node's own, and WATCH has an internal reply.
  local reply = table.concat(replies)
  if replies[1] and not (reply:find(step.reply, 1, true) or step.line:find "WATCH ") then
    return ("the reply was %s, and is now %s"):format(readable { step.reply }, readable { reply })
  end
end

-- Checks the steps that have no entry from `index` on.
local function check_before(index, store)
  while steps[position].index < index do
    local step = steps[position]
    local text = difference(step, changes(store))
    if text then
      io.stderr:write(("release %s, keys format %d, %s\n"):format(step.release.commit, step.release.format, step.case))
      io.stderr:write(("entry %d: %s\n%s\n"):format(step.index, step.line, text))
      os.exit(1)
    elseif position == #steps then
      os.exit(0)
    elseif steps[position + 1].release.commit ~= step.release.commit then
      changes = tracker() -- as in the next release's process
    end
    position, replies = position + 1, {}
  end
end

local apply = committed.apply

-- A standalone node replays for no client. A member has clients while others still write an earlier format.
function committed.apply(node, entry)
  check_before(entry.index, node.db.store)
  apply(node, entry, kind ~= "standalone" and committed.listening(replies) or nil)
  check_before(entry.index + 1, node.db.store)
end

dofile("spec/formats/replay/node.lua").start(kind, dir .. "/data", address)
loop.run()
error "the log has ended before the last step"
