-- What users were refused lately: ACL LOG. The same again within a minute counts up what is there.
local M = {}

local TOGETHER = 60000 -- milliseconds
local LOOK_AT = 10 -- of the newest, for the same
M.MOST = 128

local next_id = 0 -- continues after ACL LOG RESET, so that a reader can tell new entries

---@class lunode.acl.log_entry
---@field count integer
---@field reason "command"|"key"|"channel"|"auth"
---@field context "toplevel"|"multi"|"lua"
---@field object string    the command, the key or the channel
---@field username string
---@field at integer       milliseconds since the epoch
---@field created integer  the time of the first refusal that it counts; set by `add`, as is:
---@field id integer
---@field client string    as CLIENT LIST shows it

---Adds one in front.
---@param log lunode.acl.log_entry[]
---@param new lunode.acl.log_entry
---@param limit? integer  entries to keep (default M.MOST)
function M.add(log, new, limit)
  new.id, new.created = next_id, new.at
  for i = 1, math.min(#log, LOOK_AT) do
    local old = log[i]
    if old.reason == new.reason and old.context == new.context and old.object == new.object
      and old.username == new.username and new.at - old.at <= TOGETHER
    then
      new.count, new.id, new.created = old.count + 1, old.id, old.created
      table.remove(log, i)
      break
    end
  end
  next_id = math.max(next_id, new.id + 1)
  table.insert(log, 1, new)
  while #log > (limit or M.MOST) do
    log[#log] = nil
  end
end

return M
