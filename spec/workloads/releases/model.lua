-- The reference for `lunode deploy`: the committed release, what that has replaced, and the acknowledged writes.
-- After an interruption the model has several states, until the members show which of them is true.

local M = {}
local methods = {}

---@param first table  the application in the members' own files
function M.new(first)
  return setmetatable({ states = { { app = first } }, writes = {}, refused = {} }, { __index = methods })
end

---@param app table?  nil: a rollback
---@return table[] states  if that deploy is committed
function methods:after(app)
  local states = {}
  for _, state in ipairs(self.states) do
    local new = app or state.previous
    states[#states + 1] = new == state.app and state or new and { app = new, previous = state.app } or nil
  end
  return states
end

---A command has ended.
---@param states table[]  from `after`
---@param is_certain boolean  otherwise it may also have changed nothing
function methods:commit(states, is_certain)
  self.states = is_certain and states or table.move(self.states, 1, #self.states, #states + 1, states)
end

---Keeps the states with the releases that run. Returns false, and changes nothing, if no state has one of them.
---@param numbers integer[]
---@return boolean
function methods:narrow(numbers)
  local states, is_seen, is_possible = {}, {}, {}
  for _, number in ipairs(numbers) do
    is_seen[number] = true
  end
  for _, state in ipairs(self.states) do
    states[#states + 1] = is_seen[state.app.number] and state or nil
    is_possible[state.app.number] = true
  end
  for _, number in ipairs(numbers) do
    if not is_possible[number] then
      return false
    end
  end
  self.states = states
  return true
end

---@return table app  of the highest version that may be committed
function methods:newest()
  local newest = self.states[1].app
  for _, state in ipairs(self.states) do
    newest = state.app.version > newest.version and state.app or newest
  end
  return newest
end

---Whether a rollback has a reason to refuse: the plain files, a lower version, or groups with different pasts.
function methods:may_refuse_rollback()
  for _, state in ipairs(self.states) do
    local previous = state.previous == self.states[1].previous and state.previous
    if not previous or previous.number == 0 or previous.version < state.app.version then
      return true
    end
  end
  return false
end

---@param place string  which value the write has extended
---@param length integer  of that value, as the reply has it
---@param time number  of the reply
function methods:acknowledge(place, token, length, time)
  table.insert(self.writes, { place = place, token = token, length = length, time = time })
end

---A write has failed definitely.
function methods:refuse(token)
  table.insert(self.refused, token)
end

---Another `apply` adds another number of "+", which moves the end of this write and of all later ones.
---@param began number  when the read of the value began
function methods:check_value(place, value, began)
  for _, token in ipairs(self.refused) do
    assert(not value:find(" " .. token .. "%f[%D]"), "a refused write was applied")
  end
  for _, write in ipairs(self.writes) do
    if write.place == place and write.time < began then
      local first, last = value:find(" " .. write.token .. "%f[%D]%+*")
      assert(first, "a read lacks an acknowledged write")
      assert(last == write.length, "an acknowledged write has changed")
      assert(not value:find(" " .. write.token .. "%f[%D]", last), "a write was applied twice")
    end
  end
end

return M
