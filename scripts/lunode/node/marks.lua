-- What marks a data directory as a backup, for every kind of node.
local M = {}

M.FORMAT_ROW = "\xFFformat"
M.UNFINISHED = "unfinished" -- the value of FORMAT_ROW until a backup is complete
M.SAVED_ROW = "\xFFsaved" -- when the backup was made
M.SHARD_ENTRY = 4 -- the type of the log entries in the backup of a kv shard; Raft has the types 1 to 3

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
