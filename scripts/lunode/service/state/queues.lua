-- Ordered queues of effects and sends (deferred.lua). The first `concurrency` members of a queue are active: the
-- scheduler attempts them. The others have a `place`, and the scheduler skips them.
--
--   owner name              → active:i8be first:i8be past:i8be    while the queue has members
--   owner name place:i8be   → the id of a member that waits       first <= place < past
--
-- The owner is that of the members, with "w" for "s", so a queue moves with its slot. `name` is length:u16be name.

local M = {}

local HEAD, PLACE = ">i8i8i8", ">i8"

---@param owner string  of its members
---@param name string
---@return string row
function M.row(owner, name)
  return owner:sub(1, 2) .. "w" .. owner:sub(4) .. (">s2"):pack(name)
end

local function read(view, row)
  local value, err = view:get(row)
  return HEAD:unpack(value or err and error("the store failed: " .. err, 0) or HEAD:pack(0, 0, 0))
end

---Appends a record, and sets its place if it has to wait.
---@param view lunode.service.view
---@param row string
---@param record lunode.service.deferred
function M.join(view, row, record)
  local active, first, past = read(view, row)
  if first == past and active < (record.effect.concurrency or 1) then
    active, record.effect.place = active + 1, nil
  else
    view:put(row .. PLACE:pack(past), record.id)
    past, record.effect.place = past + 1, past
  end
  view:put(row, HEAD:pack(active, first, past))
end

---Removes a record, and activates the members that may follow it.
---@param view lunode.service.view
---@param row string
---@param record lunode.service.deferred
---@param activate fun(id: string, active: integer): boolean  false if that member has to keep waiting
function M.leave(view, row, record, activate)
  local active, first, past = read(view, row)
  if record.effect.place then
    view:delete(row .. PLACE:pack(record.effect.place))
  else
    active = active - 1
  end
  while first < past do
    local entry, id = view:scan(row .. PLACE:pack(first), row .. PLACE:pack(past))()
    first = entry and PLACE:unpack(entry, #row + 1) or past
    if not (entry and id) or not activate(id, active) then
      break
    end
    view:delete(entry)
    active, first = active + 1, first + 1
  end
  if active > 0 then
    view:put(row, HEAD:pack(active, first, past))
  else
    view:delete(row)
  end
end

return M
