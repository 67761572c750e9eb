-- Writes a consistent state of a node or a sharded deployment to an RDB file, which appears only when it is complete.

local file = require "lunode.datadir.rdb_file"
local files = require "lunode.command.files"
local outputs = require "lunode.redis.rdb.output"
local posix = require "lunode.posix"
local stores = require "lunode.datadir.export_stores"
local must = files.must

local M = {}

local PRIVATE = tonumber("600", 8) -- the file has all data, and the source may be readable only by its owner

local LOADERS = {
  [outputs.BASE_VERSION] = "Redis 5.0 and later, and Valkey", [outputs.VERSION_7] = "Redis 7.0 and later, and Valkey",
  [outputs.FIELD_EXPIRY_VERSION] = "Redis 7.4 and later, because hash fields expire; for Valkey, use --for",
  [outputs.VALKEY_VERSION] = "Valkey 9 and later, because hash fields expire",
}

---@param job lunode.export.job
---@param path string
---@param server string  a key of outputs.DIALECTS
---@param poll fun(): boolean
local function export(job, path, server, poll)
  local progress, handles, draft = files.progress(), {}, job.scratch .. "/dump.rdb"
  stores.open(job)
  for i, opened in ipairs(job.directories) do
    handles[i] = opened.rows
  end
  local result = file.write(draft, handles, outputs.DIALECTS[server], function(so_far)
    must(not poll(), "interrupted")
    progress:say(("%s, %s"):format(files.count(so_far.keys, "key"), files.size(so_far.bytes)))
  end)
  must(not poll(), "interrupted")
  must(posix.chmod(draft, PRIVATE))
  must(os.rename(draft, path))
  must(posix.sync(job.scratch .. "/.."))
  print(("exported %s and %d function %s to %s: %s in %.1f s"):format(files.count(result.keys, "key"), result.libraries,
    result.libraries == 1 and "library" or "libraries", path, files.size(result.bytes), progress:close()))
  if result.needs_dialect then
    files.complain(("warning: load this file only into the servers of --for %s (see `lunode help export`); a stream "
      .. "has a value whose length other versions encode differently, and they would crash on it"):format(server))
  else
    print("the file is for " .. LOADERS[result.version])
  end
end

---@param source string
---@param path string
---@param server string  a key of outputs.DIALECTS
---@param as lunode.cli.caller
---@param accepts_stale boolean?
---@param on_interrupt fun(fn: fun())
---@param poll fun(): boolean
---@return integer code, boolean? is_done
function M.run(source, path, server, as, accepts_stale, on_interrupt, poll)
  if posix.lstat(path) then
    return files.complain(path .. " already exists; delete it, or give another name")
  end
  local scratch, why = posix.mkdtemp(files.absolute(path) .. ".")
  if not scratch then
    return files.complain(("cannot write %s: %s"):format(path, tostring(why):match "[^:]*$":sub(2)))
  end
  local job = {
    source = source, scratch = scratch, as = as, accepts_stale = accepts_stale, on_interrupt = on_interrupt,
    directories = {},
  }
  local ok, err = pcall(export, job, path, server, poll)
  for _, opened in ipairs(job.directories) do
    err = err and opened:explain(err)
    opened:close()
  end
  posix.remove_tree(scratch)
  if not ok then
    local cause = poll() and "interrupted" or tostring(err)
    return files.complain("no file was written: " .. files.without_option(cause))
  end
  return 0, true
end

return M
