-- What is taken while the disk is full, from a reserve in the log: it makes space, or nothing of it is left over.
local FREEING = {}
for name in ([[
  del unlink flushall flushdb getdel expire expireat pexpire pexpireat hdel srem spop zrem zpopmin zpopmax
  zremrangebyrank zremrangebyscore zremrangebylex lpop rpop lrem ltrim xdel xtrim expire_row evict unwatch
  forget_watches
]]):gmatch "%S+" do
  FREEING[name] = true
end

---Whether all that a command writes frees space.
---@param entry lunode.kv.entry
---@param args string[]  of EXEC, with `frees`: that holds for each of its commands
---@return boolean
return function(entry, args)
  local frees = entry.options.frees
  if type(frees) == "function" then
    return frees(args)
  end
  return FREEING[entry.name] or frees or args.frees or false
end
