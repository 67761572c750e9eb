-- What the clients of a scenario have written and been told, and whether a value agrees with that. A key is put once,
-- then gets appends with unique texts, and may be deleted at last. Calls on one key do not overlap.

local collections = require "lunode.util.collections"

local M = {}

local methods = {}

function M.new()
  return setmetatable({ keys = {}, rows = {}, appends = 0 }, { __index = methods })
end

---Records a new key. Without a value, it does not exist until its first append.
function methods:add(key, value)
  self.keys[#self.keys + 1] = key
  self.rows[key] = { base = value or "", sent = {}, ends = {}, is_deleted = false }
end

function methods:delete(key)
  self.rows[key].is_deleted = true
end

---Appends through `call`, and returns its results. After an error the text may be there or not, but only once.
function methods:append(call, key)
  self.appends = self.appends + 1
  local row, text = self.rows[key], ("<%d>"):format(self.appends)
  row.sent[text] = true
  local length, err = call("append", key, text)
  row.ends[text] = length
  return length, err
end

---Marks the start of a backup. Keys that are added later must have no value.
---@return fun() rewind  for its restore: the appends that were acknowledged after the mark may be there or not
function methods:mark()
  local acknowledged = {}
  for _, row in pairs(self.rows) do
    for text, length in pairs(row.ends) do
      acknowledged[text] = length
    end
  end
  return function()
    for _, row in pairs(self.rows) do
      for text in pairs(row.ends) do
        row.ends[text] = acknowledged[text]
      end
    end
  end
end

---The appends that a read must show if it begins now. It may miss those that are acknowledged while it runs.
function methods:acknowledged(key)
  return collections.merge({}, self.rows[key].ends)
end

---@param due table?  from `acknowledged` (default: all)
---@return string? violation
function methods:judge(key, value, due)
  local row, seen = self.rows[key], {}
  if row.is_deleted then
    return value and ("the deleted key %s is back"):format(key)
  end
  value = value or ""
  if value:sub(1, #row.base) ~= row.base then
    return ("the key %s is %s"):format(key, value == "" and "lost" or "changed")
  end
  local tail = value:sub(#row.base + 1)
  for text in tail:gmatch ".[^<]*" do
    if seen[text] or not row.sent[text] then
      return ("the key %s has %s twice, or from nobody: %s"):format(key, text, tail)
    end
    seen[text] = true
  end
  for text, length in pairs(due or row.ends) do
    if value:sub(length - #text + 1, length) ~= text then
      return ("the key %s lacks the acknowledged %s at %d: %s"):format(key, text, length - #row.base, tail)
    end
  end
end

return M
