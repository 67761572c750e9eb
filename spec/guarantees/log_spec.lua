-- The log stays bounded with the default options, although the data do not grow and a member is down.

local files = require "spec.guarantees.files"
local rows = require "spec.guarantees.rows"

local LIMIT, SEGMENT, STEP = 256, 32, 16 -- MiB
local VALUE = ("x"):rep(1 << 19)

local function segments(member)
  return files.list(member.dir, files.SEGMENT)
end

-- Repeats a call until each running member has deleted a segment that was begun meanwhile.
local function outlast(cluster, members, ...)
  local words, known, fresh, sent = { ... }, {}, {}, 0
  for _, member in ipairs(members) do
    for _, path in ipairs(segments(member)) do
      known[path] = true
    end
  end
  cluster:till("the log to be cut", function()
    for _ = 1, sent < LIMIT and (STEP << 20) // #VALUE or 0 do
      cluster:insist("a write", function(call)
        return call(table.unpack(words))
      end)
    end
    sent = sent + STEP
    local is_cut = true
    for _, member in ipairs(members) do
      local present = {}
      for _, path in ipairs(segments(member)) do
        present[path], fresh[member] = true, fresh[member] or not known[path] and path
      end
      local is_unlogged = words[1] == "touch" and not fresh[member] and sent > SEGMENT
      is_cut = is_cut and (is_unlogged or fresh[member] and not present[fresh[member]])
    end
    return is_cut, ("%d segments after %s"):format(#segments(members[1]), words[1])
  end, 90)
end

rows.real(it, "the log is bounded, also while no row changes or a member is down", {
  all = function(cluster)
    cluster:launch()
    cluster:fill(5)
    local _, down = cluster:roles()
    if down then
      cluster:stop(down)
    end
    outlast(cluster, { cluster:others(down) }, "touch", VALUE)
    outlast(cluster, { cluster:others(down) }, "put", "large", VALUE)
    for _, member in ipairs(cluster) do
      assert(#segments(member) * SEGMENT <= LIMIT, table.concat(segments(member), " "))
      cluster:stop(member, "KILL")
      cluster:start(member)
    end
    cluster:check()
  end,
})
