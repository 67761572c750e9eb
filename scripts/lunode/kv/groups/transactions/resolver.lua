-- Ends transactions over several groups whose coordinator is silent, on the leader of each group: by what the logs say
-- (parts.lua). Nothing is kept here but what is under way.
--
--   a part is locked     home is asked what became of the transaction: it is committed, or never will be
--   home has decided     the others are told to commit; once all have, the decision can go
local errands = require "lunode.kv.groups.errands"
local loop = require "lunode.loop"
local resp = require "lunode.resp"
local sorted = require "lunode.sorted"

local M = {}

local SILENT = 1 -- seconds: a part waits for a word
local LATE = 3 -- seconds: a decision, whose coordinator says when all know it
local AGAIN = 1 -- seconds, where nobody has answered
local AT_ONCE = 100

local COMMITTED, REFUSED = resp.encode(resp.status "COMMITTED"), resp.encode(resp.status "REFUSED")
local MINUS = ("-"):byte()

local function ask_fate(groups, id, part)
  errands.send(groups.router, part.home, "part_fate", { id }, function(bytes)
    if bytes == COMMITTED or bytes == REFUSED then
      groups:submit(bytes == COMMITTED and "part_commit" or "part_abort", id)
    end
  end)
end

local function have_committed(groups, id, decision)
  local names, at = {}, 1
  while at <= #decision.others do
    names[#names + 1], at = ("s1"):unpack(decision.others, at)
  end
  local left = #names
  for _, name in ipairs(names) do
    errands.send(groups.router, name, "part_commit", { id }, function(bytes)
      left = left - (bytes:byte() == MINUS and 0 or 1)
      if left == 0 then
        groups:submit("part_forget", id)
      end
    end)
  end
end

-- Those that have waited for too long, some at once. Each is left alone for a while then.
local function look(groups, list, patience, fn)
  local now, count = loop.now(), 0
  for _, id in ipairs(sorted.keys(list)) do
    local one = list[id]
    if now >= math.max(one.since + patience, one.asked or 0) and count < AT_ONCE then
      one.asked, count = now + AGAIN, count + 1
      fn(groups, id, one)
    end
  end
end

---To be called several times in an election timeout.
---@param groups lunode.kv.groups
function M.tick(groups)
  local parts = groups.parts
  if (next(parts.locked) or next(parts.decided)) and groups:leads() then
    look(groups, parts.locked, SILENT, ask_fate)
    look(groups, parts.decided, LATE, have_committed)
  end
end

return M
