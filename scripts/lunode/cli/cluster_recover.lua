-- `lunode cluster recover`: tells what a surviving member has and what may be lost, asks, and makes it a cluster of its
-- own. How, lunode.raft.recover knows.

local files = require "lunode.command.files"
local recover = require "lunode.raft.admin.recover"
local task = require "lunode.task"

local M = {}

local function others(survivor)
  local list = {}
  for _, id in ipairs(survivor.config.ids) do
    if id ~= survivor.id then
      local member = survivor.config.members[id]
      list[#list + 1] = ("%s (%s, %s)"):format(id, member.voter and "voter" or "learner", member.address or "?")
    end
  end
  return table.concat(list, ", ")
end

local function tell(dir, survivor)
  local unsure = survivor.last - survivor.committed
  print(("%s contains member %s of the cluster %s, whose other members are %s."):format(dir, survivor.id,
    survivor.group,
    others(survivor)))
  print(("Its log ends with entry %d of term %d%s."):format(survivor.last, survivor.last_term, survivor.time
    and os.date("; its last command was written at %Y-%m-%d %H:%M:%S", survivor.time // 1000) or ""))
  if unsure > 0 then
    print(("Entries up to %d are known to be committed. The %s after that may be uncommitted, "
      .. "and will be treated as committed.")
      :format(survivor.committed, files.count(unsure, "entry")))
  end
  if survivor.warning then
    print(("WARNING: %s. Its data may differ from those of the other members; recovery makes them the cluster's.")
      :format(survivor.warning))
  end
  print [[
Writes that the other members acknowledged but this member did not receive will be lost; their number is unknown here.
If another member can still be started, start it instead. If it has a longer log (this command shows it), recover it.]]
  print(("%s will become a single-member cluster. The other members are permanently rejected; "
    .. "add servers with empty directories and new ids."):format(survivor.id))
end

local function run(dir, survivor, yes, outcome)
  local obstacle = survivor:obstacle()
  if obstacle then
    return files.complain(("%s: %s"):format(outcome, obstacle))
  end
  tell(dir, survivor)
  if not files.confirm(yes) then
    return files.complain(outcome .. ": not confirmed (--yes skips the confirmation)")
  end
  local done = task.event()
  survivor:recover(function(err, group)
    done:resolve { err = err, group = group }
  end)
  local result = done:wait()
  if result.err then
    return files.complain(("the recovery may be incomplete: %s; run it again"):format(result.err))
  end
  print(("%s is now the only member of the cluster %s. Start it as before, then add other members with --join.")
    :format(survivor.id, result.group))
  return 0
end

---@param dir string
---@param yes boolean?
---@return integer code
function M.run(dir, yes)
  dir = files.exists(dir .. "/raft") and dir .. "/raft" or dir -- of a custom node that calls self:replicate
  local foreign = files.foreign(dir)
  if foreign then
    return files.complain("nothing was changed: " .. foreign)
  end
  local survivor, err, code, reason = recover.open(dir)
  local outcome = "nothing was changed" -- if it goes no further
  if code == "ECORRUPT" and reason == "files" then
    print(("%s.\nThe log can be cut back to its intact entries; the old segments are kept as *.damaged.")
      :format((assert(err):gsub("; nothing was changed.*", ""))))
    if files.confirm(yes) then
      survivor, err, code = recover.open(dir, true)
      outcome = survivor and "only the log was cut" or "the log may have been cut"
    end
  end
  if not survivor then
    return files.complain(("%s: %s%s"):format(outcome, files.without_option(err), code == "ELOCKED"
      and "; only a stopped member can be recovered" or ""))
  end
  local result = run(dir, survivor, yes, outcome)
  survivor:close()
  return result
end

return M
