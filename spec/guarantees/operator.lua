-- The procedures of the guides, on real members, and an operator who does what a message says and nothing else.

local M = {}

---Repeats `lunode cluster VERB WORD…` until it succeeds: a busy machine can cause an election at any time.
function M.admin(cluster, member, ...)
  local words = { ... }
  return cluster:till("lunode cluster " .. table.concat(words, " "), function()
    local code, out = cluster:admin(member, table.unpack(words))
    assert(code ~= 2 and not out:find "diverged", out)
    return code == 0 and out, out
  end)
end

function M.succeed(cluster, ...)
  local code, out = cluster:lunode(...)
  assert(code == 0, out)
  return out
end

local function retire(cluster, member)
  cluster:stop(member, "KILL")
  for i = #cluster, 1, -1 do
    if cluster[i] == member then
      table.remove(cluster, i)
    end
  end
end

function M.remove(cluster, member)
  if cluster.kind.family == "driver" then
    cluster:insist("the removal", function(call)
      return call("change", { kind = "remove", id = member.id })
    end)
  else
    M.admin(cluster, cluster:others(member), "remove", member.id)
  end
  retire(cluster, member)
end

---Adds a member with a new id and an empty directory, and waits until it votes.
function M.join(cluster)
  local member = cluster:add(cluster[1])
  cluster:start(member)
  cluster:check(member)
  if cluster.kind.family == "driver" then
    cluster:till("the promotion", function()
      return assert(cluster:call(member, "status")).config.members[member.id].voter
    end)
  else
    M.admin(cluster, member, "wait", member.id)
  end
  return member
end

---Ends all members for good, but this one.
function M.keep_only(cluster, member)
  for _, other in ipairs { cluster:others(member) } do
    retire(cluster, other)
  end
  cluster:stop(member, "KILL")
end

local function start_restored(cluster, member)
  M.keep_only(cluster, member)
  member.dir, cluster.init = cluster.dir .. "/restored", cluster.init and member.id .. "=" .. member.bus
  cluster:start(member)
end

---Starts a new cluster, or node, from the member's backup in the directory "backup".
function M.restore(cluster, member)
  M.succeed(cluster, "restore", "backup", "restored")
  start_restored(cluster, member)
end

local PLACEHOLDERS = { BACKUP = "backup", OUT = "backup", NEW_DATA = "restored", SOCKET = "console.sock" }

local function run(cluster, member, command)
  local words, sound = {}, cluster:others(member)
  for word in command:gsub("SOUND_ID", sound and sound.id or ""):gsub("[%u_]+", PLACEHOLDERS):gmatch "%S+" do
    words[#words + 1] = word
  end
  if words[1] ~= "cluster" then
    return M.succeed(cluster, table.unpack(words))
  end
  assert(cluster.kind.family ~= "driver", "`lunode cluster` cannot reach a bare driver: " .. command)
  M.admin(cluster, sound, table.unpack(words, 2))
end

-- The first that matches counts. `text` is the capture.
local REMEDIES = {
  { "self%-repair will", function() end },
  { "`lunode (cluster rebuild [^`]*)`", run },
  { "`lunode (cluster remove [^`]*)`, and join it again", function(cluster, member, text)
    run(cluster, member, text)
    retire(cluster, member)
    M.join(cluster)
  end },
  { '`[%w:]*change { kind = "remove", id = "(%w+)" }`.*, and join it again', function(cluster, member, text)
    assert(text == member.id, "the remedy removes " .. text)
    M.remove(cluster, member)
    M.join(cluster)
  end },
  { "`lunode (restore [^`]*)`", function(cluster, member, text)
    run(cluster, member, text)
    start_restored(cluster, member)
  end },
  { "`lunode (backup [^`]*)`", function(cluster, member, text)
    run(cluster, member, text)
    M.restore(cluster, member)
  end },
  { "free some space", function(_, member)
    member.disk.free()
  end },
  { "check the disk", function(_, member)
    member.disk.resume()
  end },
}

---Carries out the remedy that a member's message names.
function M.remedy(cluster, member, message)
  for _, remedy in ipairs(REMEDIES) do
    local text = message:match(remedy[1])
    if text then
      return remedy[2](cluster, member, text)
    end
  end
  error("the message names no remedy: " .. message, 2)
end

return M
