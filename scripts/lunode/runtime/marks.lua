-- What marks a data directory as a backup, for every kind of node.
local M = {}

M.FORMAT_ROW = "\xFFformat"
M.UNFINISHED = "unfinished" -- the value of FORMAT_ROW until a backup is complete
M.SAVED_ROW = "\xFFsaved" -- when the backup was made
M.SHARD_ENTRY = 4 -- the type of the log entries in the backup of a kv shard; Raft has the types 1 to 3
M.KIND_FILE = "/KIND" -- of a plain script's directory; in a backup, it takes the place of SAVED_ROW
M.RESTORING = "/unfinished-restore" -- the directory in which a restore gathers the data; store_dir.c knows it too
M.NOT_RESTORED = "%s was not restored completely; delete it and restore the backup again"

---@param milliseconds integer  since the epoch: when the backup was made
---@return string text  of KIND_FILE
function M.script_kind(milliseconds)
  return ("script 1\nsaved %d\n"):format(milliseconds)
end

---Whether a store has any row except the mark of a backup, and no read of it has failed.
---@param rows lunode.store_handle
---@return boolean
function M.has_data(rows)
  local is_readable, keys = pcall(rows.collect, rows, "", nil, "keys", 2)
  if not is_readable or rows:failures() > 0 then
    return false
  end
  return #keys > (keys[1] == M.SAVED_ROW and 1 or 0)
end

---Asks a snapshot whose scan has failed for the cause.
---@param snapshot lunode.snapshot
---@return string? err, lunode.code? code  "ESTALE": a full disk has taken the snapshot
function M.failure_of(snapshot)
  local has_returned, result, err, code = pcall(snapshot.get, snapshot, M.FORMAT_ROW)
  if has_returned then
    return err, code
  end
  local failure = result --[[@as lunode.store_error]]
  return tostring(failure), failure.code
end

---@param milliseconds integer  since the epoch
---@return string value  of SAVED_ROW
function M.saved_value(milliseconds)
  return (">i8"):pack(milliseconds)
end

---@param value string  of SAVED_ROW
---@return integer milliseconds  since the epoch
function M.saved(value)
  return ((">i8"):unpack(value))
end

return M
