-- The developer's side of a life: a copy of the program, its versions, and their deploys. `cluster.version` is the
-- record of what the members must run.

local crypto = require "lunode.crypto"
local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local tmp = require "lunode.test.tmp"

local M = {}

local PROGRAMS = "spec/lives/programs/"

---@alias spec.lives.version { name: string, shape: integer, max_text: integer, release: string? }

---Replaces the one match of a pattern in a file.
function M.edit(path, pattern, replacement)
  local text, count = assert(tmp.read(path)):gsub(pattern, replacement)
  assert(count == 1, ("%s has %d matches of %s"):format(path, count, pattern))
  tmp.write(path, text)
end

---@param version spec.lives.version
---@param dir? string  (default: a new one)
---@return string dir
function M.write(cluster, version, dir)
  dir = dir or tmp.dir()
  data.sh("cp -r --no-preserve=mode %s/. %s/. %s", PROGRAMS .. "common", PROGRAMS .. cluster.kind.family, dir)
  M.edit(dir .. "/lib/edition.lua", "%b{}", ("{ name = %q, shape = %d }"):format(version.name, version.shape))
  M.edit(dir .. "/limits.json", "%d+", version.max_text)
  if cluster.bin then -- the first deploy lacks --directory, so it cannot ship modules that a computed path finds
    data.sh([[cd %s && sed -Ei 's/require "(edition|policy|records)"/require "lib.\1"/' map.lua lib/*]], dir)
  end
  return dir
end

---Runs the program's spec.
---@return integer code, string output
function M.test(dir, ...)
  local code, out, err = lunode.run { "test", "--seed", "1", "spec/simulation.lua", cwd = dir, seconds = 120, ... }
  return code, out .. err
end

function M.label(cluster)
  local version = cluster.version
  local signature = crypto.hex(crypto.hmac(cluster.SIGNING_KEY, version.name))
  return ("%s %d %s %s"):format(version.name, version.max_text, cluster.REGION, signature)
end

---The first answer of each running member must come from the recorded version.
function M.check(cluster)
  for _, member in ipairs(cluster) do
    if cluster:is_running(member) then
      local label = cluster:till("the label of " .. member.id, function()
        return cluster:call(member, "label")
      end)
      assert(label == M.label(cluster), ("%s runs %s instead of %s"):format(member.id, label, M.label(cluster)))
    end
  end
end

---Runs `lunode deploy WORD…` in a directory, for the running members.
---@return integer code, string output
function M.try_deploy(cluster, dir, ...)
  local words = { bin = cluster.bin, cwd = dir, seconds = 120, "deploy", ... }
  for _, member in ipairs(cluster) do
    if cluster:is_running(member) then
      words[#words + 1] = member.dir
    end
  end
  local code, out, err = lunode.run(words)
  return code, err .. out
end

-- An election can reject a deploy, or leave its outcome unknown.
local function switch(cluster, version, dir, words)
  local output = cluster:till("the deploy of " .. version.name, function()
    local code, output = M.try_deploy(cluster, dir, table.unpack(words))
    assert(code == 0 or code == 1 or code == 3, output)
    return code == 0 and output, output
  end)
  version.release = assert(output:match(".*release (" .. ("%x"):rep(12) .. ")"), output)
  cluster.version = version
  M.check(cluster)
end

---Deploys from a directory that no member knows, and deletes it.
---@param ... string  options
function M.deploy(cluster, version, ...)
  local dir = M.write(cluster, version)
  switch(cluster, version, dir, { "map.lua", ... })
  data.sh("rm -r %s/*", dir)
end

function M.roll_back(cluster, version)
  switch(cluster, version, cluster.dir, { "--rollback", "--to", version.release })
end

return M
